//! Teltonika's codecs 8, 8E and 16 for records, and 12 for commands, over TCP.
//!
//! The login is a length (2) and the IMEI. A packet is four zeros, a length (4), the codec, a count, the
//! records, the count again, and a CRC (4).

use crc::{CRC_16_ARC, Crc};
use verge_model::Now;

use super::json::Json;
use super::layout::{Reader, position};
use super::{Answer, Codec, Command, CommandError, Framing, Greeting, Login, Reading, Report};
use crate::counts::FrameResult;

const FRAME_BYTES_MAX: usize = 8 * 1024;
const IMEI_BYTES_MAX: usize = 20;

/// The zeros and the length; with the CRC, the envelope.
const HEAD_BYTES: usize = 8;
const ENVELOPE_BYTES: usize = HEAD_BYTES + 4;

const PING: u8 = 0xFF;
const CODEC_8: u8 = 0x08;
const CODEC_8E: u8 = 0x8E;
const CODEC_12: u8 = 0x0C;
const CODEC_16: u8 = 0x10;
/// These carry text, and a tracker expects no count for them.
const TEXT_CODECS: [u8; 3] = [CODEC_12, 0x0D, 0x0E];
const COMMAND: u8 = 5;
const RESPONSE: u8 = 6;

static CHECKSUM: Crc<u16> = Crc::<u16>::new(&CRC_16_ARC);

#[derive(Debug, Default)]
pub(super) struct Teltonika {
    imei: String,
    /// Whether the login has been read, so that packets follow.
    is_logged_in: bool,
    /// The latest time of a record. An earlier one is of its backlog, and sets no position.
    latest: u64,
}

/// What decides which record sets the position.
struct Fix {
    time: u64,
    lat: i32,
    lon: i32,
    satellites: u32,
}

impl Teltonika {
    fn topic(&self, last: &str) -> String {
        ["teltonika/", &self.imei, "/", last].concat()
    }

    fn report(&self, last: &str, payload: Vec<u8>) -> Report {
        Report { topic: self.topic(last), payload, position: None }
    }

    fn records(&mut self, data: &[u8], now: Now) -> Option<Vec<Report>> {
        let [codec @ (CODEC_8 | CODEC_8E | CODEC_16), count, ref records @ .., again] = *data
        else {
            return None;
        };
        let (mut from, mut reports) = (Reader::new(records), Vec::new());
        let mut newest: Option<(usize, Fix)> = None;
        for index in 0..usize::from(count) {
            let mut json = Json::object(records.len() / usize::from(count));
            let fix = record(codec, &mut from, &mut json)?;
            reports.push(self.report("up", json.finish()));
            if newest.as_ref().is_none_or(|(_, newest)| newest.time <= fix.time) {
                newest = Some((index, fix));
            }
        }
        if let Some((index, fix)) =
            newest.filter(|(_, fix)| fix.satellites > 0 && fix.time >= self.latest)
        {
            self.latest = fix.time.min(now.wall.0);
            reports[index].position = position(fix.lat.into(), fix.lon.into(), 7);
        }
        from.end().filter(|()| count == again).map(|()| reports)
    }
}

fn record(codec: u8, from: &mut Reader<'_>, json: &mut Json) -> Option<Fix> {
    let time = u64::from_be_bytes(from.bytes(8)?.try_into().ok()?);
    json.key("time").number(time);
    json.key("priority").number(from.number(1)?);
    let (lon, lat) = (from.number(4)?.cast_signed(), from.number(4)?.cast_signed());
    json.key("lat").number(lat);
    json.key("lon").number(lon);
    json.key("altitude").number(from.number(2)? as i16);
    json.key("angle").number(from.number(2)?);
    let satellites = from.number(1)?;
    json.key("satellites").number(satellites);
    json.key("speed").number(from.number(2)?);
    let id_bytes = if codec == CODEC_8 { 1 } else { 2 };
    let count_bytes = if codec == CODEC_8E { 2 } else { 1 };
    json.key("event").number(from.number(id_bytes)?);
    if codec == CODEC_16 {
        json.key("generation").number(from.number(1)?);
    }
    // The total, which the groups repeat.
    from.bytes(count_bytes)?;
    json.key("io").begin_object();
    let variable = (codec == CODEC_8E).then_some(None);
    for width in [1, 2, 4, 8].map(Some).into_iter().chain(variable) {
        for _ in 0..from.number(count_bytes)? {
            json.number_key(from.number(id_bytes)?);
            match width {
                Some(width @ ..=4) => json.number(from.number(width)?),
                Some(width) => json.text(&hex::encode(from.bytes(width)?)),
                None => json.text(&hex::encode(from.counted(2)?)),
            }
        }
    }
    json.end_object();
    Some(Fix { time, lat, lon, satellites })
}

/// The text of an answer to a command.
fn response(data: &[u8]) -> Option<&[u8]> {
    let [CODEC_12, _, RESPONSE, ref text @ .., _] = *data else { return None };
    let mut from = Reader::new(text);
    from.counted(4).filter(|_| from.end().is_some())
}

impl Codec for Teltonika {
    fn frame(&self, input: &[u8]) -> Framing {
        let mut from = Reader::new(input);
        if !self.is_logged_in {
            return match from.number(2).map(|bytes| bytes as usize) {
                Some(bytes) if bytes > IMEI_BYTES_MAX => Framing::Impossible,
                Some(bytes) if bytes <= from.rest.len() => Framing::Sound(2 + bytes),
                Some(_) | None => Framing::Incomplete,
            };
        }
        if input[0] == PING {
            return Framing::Sound(1);
        }
        let Some((zeros, bytes)) = from.number(4).zip(from.number(4)) else {
            return Framing::Incomplete;
        };
        let bytes = bytes as usize;
        if zeros != 0 || !(3..=FRAME_BYTES_MAX - ENVELOPE_BYTES).contains(&bytes) {
            return Framing::Impossible;
        }
        match from.bytes(bytes).and_then(|data| Some((data, from.number(4)?))) {
            Some((data, sum)) if sum == u32::from(CHECKSUM.checksum(data)) => {
                Framing::Sound(ENVELOPE_BYTES + bytes)
            }
            Some(_) => Framing::Corrupt(ENVELOPE_BYTES + bytes),
            None => Framing::Incomplete,
        }
    }

    fn greet(&mut self, frame: &[u8], _: Now) -> Greeting {
        let imei = &frame[2..];
        if imei.is_empty() || !imei.iter().all(u8::is_ascii_digit) {
            return Greeting::Refused(vec![0]);
        }
        self.imei = String::from_utf8_lossy(imei).into_owned();
        Greeting::Login(Login { identity: self.imei.clone(), password: None })
    }

    fn refuse_login(&mut self, _: &[u8], _: Now) -> Vec<u8> {
        vec![0]
    }

    fn read(&mut self, frame: &[u8], now: Now) -> Reading {
        let mut reading = Reading::of(FrameResult::Decoded);
        if !std::mem::replace(&mut self.is_logged_in, true) {
            reading.answer = Some(Answer { stored: vec![1], refused: vec![0] });
            return reading;
        } else if frame == [PING] {
            return reading;
        }
        let data = &frame[HEAD_BYTES..frame.len() - 4];
        let (codec, count) = (data[0], data[1]);
        if let Some(text) = response(data) {
            reading.reports.push(self.report("response", text.to_vec()));
            reading.answers_command = true;
            return reading;
        }
        reading.reports = self.records(data, now).unwrap_or_else(|| {
            reading.result = FrameResult::Undecoded;
            let mut json = Json::object(0);
            json.key("codec").number(codec);
            json.key("data").base64(data);
            vec![self.report("up", json.finish())]
        });
        // A tracker that gets another count sends the packet again.
        let answer = || Answer { stored: vec![0, 0, 0, count], refused: vec![0; 4] };
        reading.answer = (!TEXT_CODECS.contains(&codec)).then(answer);
        reading
    }

    fn command(&mut self, text: &[u8], _: Now) -> Result<Command, CommandError> {
        let length = |bytes: &[u8]| (bytes.len() as u32).to_be_bytes();
        let data = [&[CODEC_12, 1, COMMAND], &length(text)[..], text, &[1]].concat();
        if text.is_empty() || data.len() > FRAME_BYTES_MAX - ENVELOPE_BYTES {
            return Err(CommandError::Length);
        }
        let sum = u32::from(CHECKSUM.checksum(&data)).to_be_bytes();
        Ok(Command {
            frame: [&[0; 4], &length(&data), &data[..], &sum].concat(),
            is_distinct: false,
            awaits_answer: true,
        })
    }

    fn command_topic(&self) -> String {
        self.topic("dn")
    }

    fn response_topic(&self) -> String {
        self.topic("response")
    }
}
