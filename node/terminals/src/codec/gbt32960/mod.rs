//! GB/T 32960.3, editions 2016 and 2025, with EMQX's topics and JSON.
//!
//! A frame is `##` or `$$`, the command, a flag, the VIN (17), the encryption, a length (2), the body, and the
//! XOR of command to body.

mod blocks;
mod bodies;
mod commands;

use verge_model::Now;

use super::json::Json;
use super::layout::{calendar, xor};
use super::{Answer, Codec, Command, CommandError, Framing, Greeting, Login, Reading, Report};
use crate::counts::FrameResult;

const HEAD_BYTES: usize = 24;
const BODY_BYTES_MAX: usize = 65_531;
const VIN_AT: usize = 4;
const VIN_BYTES: usize = 17;
const TIME_BYTES: usize = 6;

/// Its times are those of Beijing.
const HOURS_EAST: i64 = 8;

const VEHICLE_LOGIN: u8 = 1;
const REPORT: u8 = 2;
const REISSUED_REPORT: u8 = 3;
const VEHICLE_LOGOUT: u8 = 4;
const PLATFORM_LOGIN: u8 = 5;
const PLATFORM_LOGOUT: u8 = 6;
const HEARTBEAT: u8 = 7;
const TIME: u8 = 8;
const ACTIVATION: u8 = 9;
const KEY_EXCHANGE: u8 = 0x0B;
const QUERY: u8 = 0x80;
const SETTING: u8 = 0x81;
const CONTROL: u8 = 0x82;

const SUCCESS: u8 = 1;
const FAILURE: u8 = 2;
const REQUEST: u8 = 0xFE;

const UNENCRYPTED: u8 = 1;

/// The discriminant is the character with which a frame begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Edition {
    Of2016 = b'#',
    Of2025 = b'$',
}

#[derive(Debug, Clone, Copy)]
struct Frame<'a> {
    edition: Edition,
    command: u8,
    flag: u8,
    vin: &'a [u8],
    encryption: u8,
    body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The sound frame at the front of `input`.
    fn at_front(input: &'a [u8]) -> Self {
        Self {
            edition: if input[0] == Edition::Of2016 as u8 {
                Edition::Of2016
            } else {
                Edition::Of2025
            },
            command: input[2],
            flag: input[3],
            vin: &input[VIN_AT..][..VIN_BYTES],
            encryption: input[21],
            body: &input[HEAD_BYTES..][..body_bytes(input)],
        }
    }

    fn encode(&self) -> Vec<u8> {
        let (start, length) = (self.edition as u8, (self.body.len() as u16).to_be_bytes());
        let head = [start, start, self.command, self.flag];
        let mut bytes = [&head, self.vin, &[self.encryption], &length, self.body, &[0]].concat();
        let last = bytes.len() - 1;
        bytes[last] = xor(&bytes[2..]);
        bytes
    }

    /// An answer repeats the time of its request, by which a terminal knows it, or else has the present one.
    fn answer(&self, flag: u8, now: Now) -> Vec<u8> {
        let has_time = self.encryption == UNENCRYPTED
            && !matches!(self.command, HEARTBEAT | TIME | KEY_EXCHANGE);
        let own = self.body.first_chunk::<TIME_BYTES>().filter(|_| has_time);
        let time = own.copied().unwrap_or_else(|| calendar(now, HOURS_EAST));
        Frame { flag, encryption: UNENCRYPTED, body: &time, ..*self }.encode()
    }

    fn is_response(&self) -> bool {
        self.flag != REQUEST || matches!(self.command, QUERY..=CONTROL)
    }
}

fn body_bytes(head: &[u8]) -> usize {
    u16::from_be_bytes([head[22], head[23]]).into()
}

/// A VIN without its padding, if it can be a level of a topic.
fn identity(vin: &[u8]) -> Option<&str> {
    let vin = str::from_utf8(vin).ok()?.trim_matches(['\0', ' ']);
    let is_plain = vin.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    (is_plain && !vin.is_empty()).then_some(vin)
}

#[derive(Debug)]
pub(super) struct Gbt32960 {
    answers_reports: bool,
    /// Those of the login.
    edition: Edition,
    vin: [u8; VIN_BYTES],
    identity: String,
    last_command: Option<Sent>,
}

/// What an answer has in common with its command.
#[derive(Debug, Clone, Copy)]
struct Sent {
    command: u8,
    /// Which control command it is.
    control: Option<u8>,
}

impl Sent {
    /// An answer may consist of its time alone.
    fn is_answered_by(self, frame: &Frame<'_>) -> bool {
        let named = frame.body.get(TIME_BYTES).filter(|_| frame.encryption == UNENCRYPTED);
        self.command == frame.command
            && self.control.zip(named).is_none_or(|(sent, named)| sent == *named)
    }
}

impl Gbt32960 {
    pub(super) fn new(answers_reports: bool) -> Self {
        let (edition, vin, identity) = (Edition::Of2016, [0; VIN_BYTES], String::new());
        Self { answers_reports, edition, vin, identity, last_command: None }
    }

    fn topic(&self, last: &str) -> String {
        ["gbt32960/", &self.identity, "/upstream/", last].concat()
    }

    /// Where further frames of this terminal may begin within `frame`, as far as that shows their marks and VIN.
    fn possible_starts(&self, frame: &[u8]) -> impl Iterator<Item = usize> {
        let mark = self.edition as u8;
        memchr::memchr_iter(mark, frame).filter(move |at| {
            let vin = frame.iter().skip(at + VIN_AT);
            *at > 0
                && frame.get(at + 1).is_none_or(|second| *second == mark)
                && vin.zip(&self.vin).all(|(seen, own)| seen == own)
        })
    }

    /// Those of which `frame` shows the whole VIN.
    fn starts(&self, frame: &[u8]) -> impl Iterator<Item = usize> {
        self.possible_starts(frame).filter(|at| at + VIN_AT + VIN_BYTES <= frame.len())
    }

    /// Whether another frame begins within `frame` and does not end in its body. The checksum alone would pass one
    /// in 256 of the frames that were cut and filled up by the next.
    fn is_overlapped(&self, frame: &[u8]) -> bool {
        self.starts(frame).any(|at| {
            let head = frame[at..].get(..HEAD_BYTES);
            head.is_none_or(|head| at + HEAD_BYTES + body_bytes(head) + 1 >= frame.len())
        })
    }

    fn publish(&self, frame: &Frame<'_>, last: &str, reading: &mut Reading) {
        let (mut json, mut position) = (Json::object(frame.body.len()), None);
        json.key("Cmd").number(frame.command);
        if frame.is_response() && !matches!(frame.flag, SUCCESS | REQUEST) {
            json.key("Ack").number(frame.flag);
        }
        json.key("Encrypt").number(frame.encryption);
        json.key("Vin").text(&self.identity);
        json.key("Data");
        let decode = |json: &mut Json| bodies::write(frame, json, &mut position);
        if frame.encryption != UNENCRYPTED || !json.attempt(decode) {
            reading.result = FrameResult::Undecoded;
            json.base64(frame.body);
        }
        let position = position.filter(|_| frame.command == REPORT);
        reading.reports.push(Report { topic: self.topic(last), payload: json.finish(), position });
    }
}

impl Codec for Gbt32960 {
    fn frame(&self, input: &[u8]) -> Framing {
        match memchr::memchr2(Edition::Of2016 as u8, Edition::Of2025 as u8, input) {
            Some(0) if input.get(1).is_none_or(|second| *second == input[0]) => {}
            Some(start) => return Framing::Noise(start.max(1)),
            None => return Framing::Noise(input.len()),
        }
        let Some(bytes) = input.get(..HEAD_BYTES).map(body_bytes) else {
            return Framing::Incomplete;
        };
        // Bytes behind the frame decide nothing, so the result does not depend on how the input is split.
        let cut = |frame| self.possible_starts(frame).next().map(Framing::Corrupt);
        if bytes > BODY_BYTES_MAX {
            return cut(&input[..HEAD_BYTES]).unwrap_or(Framing::Impossible);
        }
        // The length of a head that was cut is no length.
        let near_head = input.len().min(HEAD_BYTES + (bytes + 1).min(VIN_AT + VIN_BYTES - 1));
        if let Some(at) = self.starts(&input[..near_head]).next() {
            return Framing::Corrupt(at);
        }
        match input.get(..=HEAD_BYTES + bytes) {
            Some(frame) if xor(&frame[2..]) == 0 && !self.is_overlapped(frame) => {
                Framing::Sound(frame.len())
            }
            Some(frame) => cut(frame).unwrap_or(Framing::Corrupt(frame.len())),
            None => Framing::Incomplete,
        }
    }

    fn greet(&mut self, frame: &[u8], now: Now) -> Greeting {
        let frame = Frame::at_front(frame);
        match (frame.command, identity(frame.vin)) {
            _ if frame.is_response() => Greeting::Refused(Vec::new()),
            (VEHICLE_LOGIN | PLATFORM_LOGIN | ACTIVATION, Some(identity)) => {
                (self.edition, self.identity) = (frame.edition, identity.to_owned());
                self.vin.copy_from_slice(frame.vin);
                Greeting::Login(Login { identity: identity.to_owned(), password: None })
            }
            (HEARTBEAT | TIME, _) => Greeting::Answered(frame.answer(SUCCESS, now)),
            _ => Greeting::Refused(frame.answer(FAILURE, now)),
        }
    }

    fn refuse_login(&mut self, input: &[u8], now: Now) -> Vec<u8> {
        Frame::at_front(input).answer(FAILURE, now)
    }

    fn read(&mut self, frame: &[u8], now: Now) -> Reading {
        let frame = Frame::at_front(frame);
        if frame.vin != self.vin {
            return Reading::of(FrameResult::Foreign);
        }
        let mut reading = Reading::of(FrameResult::Decoded);
        let (last, is_answered) = match frame.command {
            _ if frame.is_response() => (Some("response"), false),
            VEHICLE_LOGIN => (Some("vlogin"), true),
            PLATFORM_LOGIN => (Some("plogin"), true),
            HEARTBEAT | TIME => (None, true),
            REPORT => (Some("info"), true),
            REISSUED_REPORT => (Some("reinfo"), true),
            VEHICLE_LOGOUT => (Some("vlogout"), self.answers_reports),
            PLATFORM_LOGOUT => (Some("plogout"), self.answers_reports),
            ACTIVATION => (Some("activation"), self.answers_reports),
            _ => (Some("response"), true),
        };
        if let Some(last) = last {
            self.publish(&frame, last, &mut reading);
        }
        // B.2.1: a good report gets no answer, and a terminal sends one again that gets the error flag.
        let is_silent = !self.answers_reports && matches!(frame.command, REPORT | REISSUED_REPORT);
        let answer = || Answer {
            stored: if is_silent { Vec::new() } else { frame.answer(SUCCESS, now) },
            refused: frame.answer(FAILURE, now),
        };
        reading.answer = is_answered.then(answer);
        reading.answers_command = self.last_command.is_some_and(|sent| sent.is_answered_by(&frame));
        reading
    }

    fn command(&mut self, payload: &[u8], now: Now) -> Result<Command, CommandError> {
        let mut body = calendar(now, HOURS_EAST).to_vec();
        let command = commands::encode(payload, self.edition, &mut body)?;
        if body.len() > BODY_BYTES_MAX {
            return Err(CommandError::Length);
        }
        self.last_command =
            Some(Sent { command, control: (command == CONTROL).then(|| body[TIME_BYTES]) });
        let (edition, vin, body) = (self.edition, &self.vin, &body);
        let frame = Frame { edition, command, flag: REQUEST, vin, encryption: UNENCRYPTED, body };
        Ok(Command { frame: frame.encode(), is_distinct: false, awaits_answer: true })
    }

    fn command_topic(&self) -> String {
        ["gbt32960/", &self.identity, "/dnstream"].concat()
    }

    fn response_topic(&self) -> String {
        self.topic("response")
    }
}

#[cfg(test)]
mod tests {
    use verge_model::{Millis, UnixMillis};

    use super::*;

    const NOW: Now = Now { mono: Millis(0), wall: UnixMillis(0) };

    fn frame(edition: Edition, command: u8, flag: u8, rest: &[u8]) -> Vec<u8> {
        let body = &[&[26, 1, 2, 3, 4, 5], rest].concat();
        Frame { edition, command, flag, vin: b"TESTVEH0000000001", encryption: UNENCRYPTED, body }
            .encode()
    }

    fn logged_in(edition: Edition) -> Gbt32960 {
        let mut codec = Gbt32960::new(false);
        codec.greet(&frame(edition, VEHICLE_LOGIN, REQUEST, &[]), NOW);
        codec
    }

    #[test]
    fn a_frame_that_is_cut_swallows_no_other() {
        let (codec, whole) =
            (logged_in(Edition::Of2016), frame(Edition::Of2016, REPORT, REQUEST, &[7; 20]));
        for cut in 1..whole.len() {
            let input = [&whole[..cut], &whole.repeat(2)].concat();
            let mut verdicts = (1..=input.len())
                .map(|seen| codec.frame(&input[..seen]))
                .skip_while(|it| matches!(it, Framing::Incomplete))
                .peekable();
            assert!(verdicts.peek().is_some(), "{cut}");
            assert!(verdicts.all(|it| matches!(it, Framing::Corrupt(at) if at == cut)), "{cut}");
        }
    }

    #[test]
    fn a_login_with_invalid_counts_of_batteries_is_decoded() {
        for counts in [&[0xFF][..], &[1, 0xFE]] {
            let body = [&[0, 1][..], &[b'1'; 20], counts].concat();
            let login = frame(Edition::Of2025, VEHICLE_LOGIN, REQUEST, &body);
            let reading = logged_in(Edition::Of2025).read(&login, NOW);
            let json: serde_json::Value =
                serde_json::from_slice(&reading.reports[0].payload).unwrap();
            assert_eq!(json["Data"]["BmsNum"], counts[0]);
        }
    }

    #[test]
    fn a_position_is_read_behind_an_invalid_count_and_a_makers_block() {
        let alarm = [7, 3, 0, 0, 0, 2, 0, 0xFE, 0xFF, 0];
        let location =
            [&[5, 0][..], &11_500_000_u32.to_be_bytes(), &48_100_000_u32.to_be_bytes()].concat();
        let report = frame(
            Edition::Of2016,
            REPORT,
            REQUEST,
            &[&alarm[..], &[0x81, 0, 2, 9, 9], &location].concat(),
        );
        let reading = logged_in(Edition::Of2016).read(&report, NOW);
        let json: serde_json::Value = serde_json::from_slice(&reading.reports[0].payload).unwrap();
        let types = Vec::from_iter(
            json["Data"]["Infos"].as_array().unwrap().iter().map(|block| &block["Type"]),
        );
        assert_eq!(types, ["Alarm", "CustomData", "Location"]);
        assert_eq!(reading.reports[0].position.as_deref(), Some("48.100000,11.500000"));
        let Answer { stored, refused } = reading.answer.unwrap();
        assert_eq!((stored.len(), refused[3]), (0, FAILURE));
    }

    #[test]
    fn a_frame_may_carry_a_whole_other() {
        let inner = frame(Edition::Of2016, REPORT, REQUEST, &[7; 20]);
        let outer = frame(Edition::Of2016, 0xC0, REQUEST, &inner);
        let framing = logged_in(Edition::Of2016).frame(&outer.repeat(2));
        assert!(matches!(framing, Framing::Sound(bytes) if bytes == outer.len()));
    }

    #[test]
    fn the_periods_of_reports_are_narrower_in_2025() {
        for (edition, parameters) in
            [(Edition::Of2016, &[2, 2, 0, 10, 3, 0, 1][..]), (Edition::Of2025, &[2, 2, 10, 3, 1])]
        {
            let (mut codec, json) = (logged_in(edition), r#""Params":[{"0x02":10},{"0x03":1}]"#);
            let command =
                codec.command(format!(r#"{{"Action":"Setting",{json}}}"#).as_bytes(), NOW);
            assert_eq!(Frame::at_front(&command.unwrap().frame).body[TIME_BYTES..], *parameters);
            let answer = codec.read(&frame(edition, QUERY, SUCCESS, parameters), NOW);
            assert!(str::from_utf8(&answer.reports[0].payload).unwrap().contains(json));
        }
    }
}
