//! JT/T 808, editions 2011, 2013 and 2019, with EMQX's topics and JSON.

mod bodies;
mod commands;
mod frame;
mod location;

use verge_model::Now;

use self::frame::{Address, BODY_BYTES_MAX, Message};
use super::json::Json;
use super::layout::{Reader, calendar};
use super::{
    Answer, Codec, Command, CommandError, Framing, Greeting, Login, Reading, Registered, Report,
};
use crate::counts::FrameResult;
use crate::terminal::Registration;

const TERMINAL_ANSWER: u16 = 0x0001;
const HEARTBEAT: u16 = 0x0002;
const TIME_QUERY: u16 = 0x0004;
const REGISTRATION: u16 = 0x0100;
const AUTHENTICATION: u16 = 0x0102;
const PLATFORM_ANSWER: u16 = 0x8001;
const TIME_ANSWER: u16 = 0x8004;
const REGISTRATION_ANSWER: u16 = 0x8100;

const SUCCESS: u8 = 0;
const FAILURE: u8 = 1;

/// A command whose answer is awaited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Awaited {
    id: u16,
    serial: u16,
}

#[derive(Debug, Default)]
pub(super) struct Jt808 {
    /// That of the login, or before it of the last frame.
    address: Address,
    /// The digits of its phone number.
    identity: String,
    /// Of the next frame to the terminal.
    serial: u16,
    /// Of the terminal's registration.
    registration_serial: u16,
    awaited: Option<Awaited>,
}

impl Jt808 {
    fn topic(&self, last: &str) -> String {
        ["jt808/", &self.identity, "/", &self.identity, "/", last].concat()
    }

    fn next_serial(&mut self) -> u16 {
        let next = self.serial.wrapping_add(1);
        std::mem::replace(&mut self.serial, next)
    }

    fn answer(&mut self, to: &Message<'_>, now: Now) -> Answer {
        let serial = self.next_serial();
        let [stored, refused] = [SUCCESS, FAILURE].map(|result| {
            if to.id == TIME_QUERY && result == SUCCESS {
                let time = calendar(now, 0).map(|number| number / 10 * 16 + number % 10);
                return frame::encode(TIME_ANSWER, &self.address, serial, &time);
            }
            let ([a, b], [c, d]) = (to.serial.to_be_bytes(), to.id.to_be_bytes());
            frame::encode(PLATFORM_ANSWER, &self.address, serial, &[a, b, c, d, result])
        });
        Answer { stored, refused }
    }

    fn publish(&self, message: &Message<'_>, reading: &mut Reading) {
        let (mut json, mut position) = (Json::object(message.body.len()), None);
        json.key("header").begin_object().key("msg_id").number(message.id);
        json.key("encrypt").number(message.encryption);
        json.key("len").number(message.length);
        message.version.into_iter().for_each(|version| json.key("proto_ver").number(version));
        json.key("phone").text(&self.identity);
        json.key("msg_sn").number(message.serial);
        if let Some(fragment) = message.fragment {
            json.key("frag_total").number(fragment.total);
            json.key("frag_sn").number(fragment.index);
        }
        json.end_object();
        json.key("body").begin_object();
        if !(message.is_plain() && json.attempt(|json| bodies::write(message, json, &mut position)))
        {
            (reading.result, position) = (FrameResult::Undecoded, None);
            json.key("unknown_id").literal("true");
            json.key("data").base64(message.body);
        }
        json.end_object();
        reading.reports.push(Report { topic: self.topic("up"), payload: json.finish(), position });
    }
}

/// The code of an authentication.
fn code<'a>(message: &Message<'a>) -> Option<&'a [u8]> {
    let mut from = Reader::new(message.body);
    let code = if message.version.is_some() { from.counted(1)? } else { from.take_rest() };
    code.split(|byte| *byte == 0).next()
}

impl Codec for Jt808 {
    fn frame(&self, input: &[u8]) -> Framing {
        frame::find(input)
    }

    fn greet(&mut self, frame: &[u8], now: Now) -> Greeting {
        let content = frame::content(frame).unwrap_or_default();
        let Some(message) = Message::of(&content) else { return Greeting::Refused(Vec::new()) };
        (self.address, self.identity) = (message.address(), hex::encode(message.phone));
        let (identity, mut json) = (self.identity.clone(), Json::object(message.body.len()));
        match (message.id, code(&message)) {
            (AUTHENTICATION, Some(code)) if message.is_plain() => {
                Greeting::Login(Login { identity, password: Some(code.to_vec()) })
            }
            (REGISTRATION, _)
                if message.is_plain() && bodies::registration(&message, &mut json).is_some() =>
            {
                self.registration_serial = message.serial;
                json.key("phone").text(&identity);
                Greeting::Registration(Registration { identity, request: json.finish() })
            }
            // It has yet to authenticate, as this tells it.
            _ => Greeting::Answered(self.answer(&message, now).refused),
        }
    }

    fn refuse_login(&mut self, input: &[u8], now: Now) -> Vec<u8> {
        let content = frame::content(input).unwrap_or_default();
        Message::of(&content).map(|login| self.answer(&login, now).refused).unwrap_or_default()
    }

    fn answer_registration(&mut self, answer: &Registered) -> Vec<u8> {
        let mut body = self.registration_serial.to_be_bytes().to_vec();
        match answer {
            Registered::Code(code) => body.extend([SUCCESS].into_iter().chain(code.bytes())),
            Registered::Refused(result) => body.push(*result),
        }
        body.truncate(BODY_BYTES_MAX);
        let serial = self.next_serial();
        frame::encode(REGISTRATION_ANSWER, &self.address, serial, &body)
    }

    fn read(&mut self, frame: &[u8], now: Now) -> Reading {
        let content = frame::content(frame).unwrap_or_default();
        let message = Message::of(&content).filter(|message| message.phone == self.address.phone);
        let Some(message) = message else { return Reading::of(FrameResult::Foreign) };
        let mut reading = Reading::of(FrameResult::Decoded);
        reading.answers_command =
            self.awaited.is_some_and(|sent| commands::is_answer(&message, sent));
        match (message.id, message.body) {
            (REGISTRATION, _) => reading.registers = true,
            (HEARTBEAT | TIME_QUERY, []) | (AUTHENTICATION, _) => {}
            (TERMINAL_ANSWER, [_, _, _, _, SUCCESS]) => {}
            _ => self.publish(&message, &mut reading),
        }
        if !commands::is_only_an_answer(&message) {
            reading.answer = Some(self.answer(&message, now));
        }
        reading
    }

    fn command(&mut self, payload: &[u8], _: Now) -> Result<Command, CommandError> {
        let command = commands::encode(payload, self.address.version.is_some())?;
        if command.body.len() > BODY_BYTES_MAX {
            return Err(CommandError::Length);
        }
        let (id, serial) = (command.id, command.serial.unwrap_or_else(|| self.next_serial()));
        let (sent, awaits_answer) = (Awaited { id, serial }, commands::awaits_answer(id));
        let is_distinct = self.awaited.is_none_or(|before| commands::are_distinct(before, sent));
        if awaits_answer {
            self.awaited = Some(sent);
        }
        let frame = frame::encode(id, &self.address, serial, &command.body);
        Ok(Command { frame, is_distinct, awaits_answer })
    }

    fn command_topic(&self) -> String {
        self.topic("dn")
    }

    fn response_topic(&self) -> String {
        self.topic("up")
    }
}
