//! EMQX's `acl.conf`: Erlang terms, each of which ends with a full stop.

use std::iter::Peekable;
use std::str::Chars;

use self::Term::{List, Text, Tuple, Word};
use super::LineError;
use crate::client::ATTRIBUTE_PREFIX;
use crate::data;
use crate::rule::{Permission, Rule, Topics, Who};
use crate::rule_set::RuleSet;

/// Deepest nesting of tuples and lists.
const DEPTH_MAX: usize = 32;

#[derive(Debug)]
enum Term {
    /// An atom or a number.
    Word(String),
    /// A string or a binary.
    Text(String),
    List(Vec<Term>),
    Tuple(Vec<Term>),
}

pub(super) fn parse(text: &str) -> Result<RuleSet, LineError> {
    let mut reader = Reader { chars: text.chars().peekable(), line: 1 };
    let mut rules = Vec::new();
    while reader.peek().is_some() {
        let line = reader.line;
        let term = reader.term(0).and_then(|term| reader.expect('.').map(|()| term));
        let term = term.map_err(|cause| LineError { line: reader.line, cause })?;
        rules.push(rule(line, &term).map_err(|cause| LineError { line, cause })?);
    }
    Ok(RuleSet::new(rules))
}

fn rule(line: usize, term: &Term) -> Result<Rule, String> {
    const FORM: &str = "expected {allow | deny, WHO, ACTION, TOPICS} or {allow | deny, all}";
    const PREFIXES: [&str; 4] = ["$share/", "$queue/", "$exclusive/", "$delayed/"];
    let (permission, rest) = match term.tagged() {
        Some(("allow", rest)) => (Permission::Allow, rest),
        Some(("deny", rest)) => (Permission::Deny, rest),
        Some(_) | None => return Err(FORM.to_owned()),
    };
    let mut rule = Rule::for_all(line, permission);
    match rest {
        [clients] => rule.who = who(clients)?,
        [clients, what, filters] => {
            rule.who = who(clients)?;
            action(&mut rule, what)?;
            rule.topics = filters.items().iter().map(topics).collect::<Result<_, _>>()?;
            let texts = || filters.items().iter().filter_map(Term::text);
            let is_prefixed = |text: &&str| PREFIXES.iter().any(|it| text.starts_with(it));
            if let Some(text) = texts().find(is_prefixed).filter(|_| permission == Permission::Deny)
            {
                return Err(format!(
                    "this denial would never apply: rules see {text:?} without its prefix; \
                     Verge's format has the keys subscription and group"
                ));
            }
            // EMQX 4 fills these in, and EMQX 5 does not. A denial holds in both readings.
            let old = texts().filter(|it| permission == Permission::Deny && !it.starts_with("eq "));
            for text in old.filter(|text| text.contains("%u") || text.contains("%c")) {
                let text = text.replace("%u", "${username}").replace("%c", "${clientid}");
                rule.topics.push(Topics::parse(&text)?);
            }
        }
        _ => return Err(FORM.to_owned()),
    }
    match permission {
        Permission::Deny => {
            for topics in &mut rule.topics {
                if let Topics::Pattern(pattern) = topics {
                    pattern.widen();
                }
            }
            can_apply(&rule.who).map(|()| rule)
        }
        Permission::Allow => Ok(rule),
    }
}

/// Refuses conditions that hold in EMQX and never here, so that no denial is lost.
fn can_apply(who: &Who) -> Result<(), String> {
    let (name, holds) = match who {
        Who::All(all) | Who::Any(all) => return all.iter().try_for_each(can_apply),
        Who::Is(name, value) if name == "listener" => {
            (name, value.contains("://") || value == "api")
        }
        Who::Is(name, value) => (name, value == "default"),
        Who::Matches(name, regex) if name == "listener" => (name, regex.as_str().contains("//")),
        Who::Matches(name, regex) => (name, regex.is_match("default")),
        Who::Anonymous | Who::Address(_) | Who::Role(_) => return Ok(()),
    };
    let advice = match name.as_str() {
        "listener" => "name the listener by its URL, such as \"tcp://0.0.0.0:1883\"",
        "zone" => "every client is in the zone \"default\"",
        _ => return Ok(()),
    };
    if holds { Ok(()) } else { Err(format!("this denial would never apply: {advice}")) }
}

fn who(term: &Term) -> Result<Who, String> {
    let all = |terms: &[Term]| terms.iter().map(who).collect::<Result<_, _>>();
    match term.tagged() {
        Some(("all", [])) => Ok(Who::All(Vec::new())),
        Some(("username" | "user", [value])) => comparison("username", value),
        Some(("clientid" | "client", [value])) => comparison("clientid", value),
        Some((name @ ("zone" | "listener"), [value])) => comparison(name, value),
        Some(("client_attr", [Text(name) | Word(name), value])) => {
            comparison(&format!("{ATTRIBUTE_PREFIX}{name}"), value)
        }
        Some(("ipaddr" | "ipaddrs", [networks])) => {
            let network = |term: &Term| Who::from_network(term.text().unwrap_or_default());
            networks.items().iter().map(network).collect::<Result<_, _>>().map(Who::Any)
        }
        Some(("and", [List(terms)])) => all(terms).map(Who::All),
        Some(("or", [List(terms)])) => all(terms).map(Who::Any),
        Some(_) | None => Err("unknown client condition: use all, username, clientid, \
            client_attr, zone, listener, ipaddr, ipaddrs, 'and' or 'or'"
            .to_owned()),
    }
}

fn comparison(name: &str, value: &Term) -> Result<Who, String> {
    match (value.text(), value.tagged()) {
        (Some(text), _) => Ok(Who::having(name, text)),
        (None, Some(("re", [Text(expression)]))) => Who::matching(name, expression),
        (None, _) => Err(format!("{name}: expected a string or {{re, PATTERN}}")),
    }
}

fn action(rule: &mut Rule, term: &Term) -> Result<(), String> {
    let (name, options) = term.tagged().unwrap_or_default();
    (rule.publish, rule.subscribe) = match name {
        "publish" => (true, false),
        "subscribe" => (false, true),
        "all" | "pubsub" => (true, true),
        _ => return Err("unknown action: use publish, subscribe or all".to_owned()),
    };
    for option in options.iter().flat_map(Term::items) {
        match option.tagged() {
            Some(("qos", [levels])) => {
                let levels = levels.items().iter().map(|level| level.text().unwrap_or("?"));
                rule.qos = data::qos(&levels.collect::<Vec<_>>().join(","))?;
            }
            Some(("retain", [Word(flag)])) if flag == "all" => {}
            Some(("retain", [Word(flag)])) => {
                rule.retain = Some(flag.parse().map_err(|_| "retain: expected true or false")?);
            }
            Some(_) | None => return Err("unknown option: use qos or retain".to_owned()),
        }
    }
    Ok(())
}

fn topics(term: &Term) -> Result<Topics, String> {
    match (term, term.tagged()) {
        (Text(text), _) => Topics::parse(text),
        (_, Some(("all", []))) => Ok(Topics::All),
        (_, Some(("eq", [Text(text)]))) => Topics::exact(text),
        _ => Err("expected a topic filter in quotes, {eq, FILTER} or all".to_owned()),
    }
}

impl Term {
    /// An atom, or the first atom of a tuple, and the terms that follow it.
    fn tagged(&self) -> Option<(&str, &[Self])> {
        match self {
            Word(tag) => Some((tag, &[])),
            Tuple(terms) => match terms.split_first()? {
                (Word(tag), rest) => Some((tag, rest)),
                _ => None,
            },
            Text(_) | List(_) => None,
        }
    }

    fn text(&self) -> Option<&str> {
        if let Word(text) | Text(text) = self { Some(text) } else { None }
    }

    /// The items of a list. Any other term is a list of one.
    fn items(&self) -> &[Self] {
        if let List(items) = self { items } else { std::slice::from_ref(self) }
    }
}

struct Reader<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
}

impl Reader<'_> {
    fn term(&mut self, depth: usize) -> Result<Term, String> {
        if depth > DEPTH_MAX {
            return Err(format!("terms are nested more than {DEPTH_MAX} deep"));
        }
        if self.takes('{') {
            self.sequence('}', depth).map(Tuple)
        } else if self.takes('[') {
            self.sequence(']', depth).map(List)
        } else if self.takes('"') {
            self.quoted('"').map(Text)
        } else if self.takes('\'') {
            self.quoted('\'').map(Word)
        } else if self.takes('<') {
            "<\"".chars().try_for_each(|next| self.expect(next))?;
            let text = self.quoted('"')?;
            let end = if self.takes('/') { "utf8>>" } else { ">>" };
            end.chars().try_for_each(|next| self.expect(next)).map(|()| Text(text))
        } else {
            let letter = || self.chars.next_if(|it| it.is_alphanumeric() || *it == '_');
            let word: String = std::iter::from_fn(letter).collect();
            if word.is_empty() { Err("expected a term".to_owned()) } else { Ok(Word(word)) }
        }
    }

    fn sequence(&mut self, end: char, depth: usize) -> Result<Vec<Term>, String> {
        let mut terms = Vec::new();
        while !self.takes(end) {
            if !terms.is_empty() && !self.takes(',') {
                return Err(format!("expected ',' or '{end}'"));
            }
            terms.push(self.term(depth + 1)?);
        }
        Ok(terms)
    }

    fn quoted(&mut self, quote: char) -> Result<String, String> {
        let mut text = String::new();
        loop {
            match self.chars.next() {
                None | Some('\n') => return Err("a string is not closed".to_owned()),
                Some('\\') => match self.chars.next() {
                    Some(escaped) if !escaped.is_alphanumeric() => text.push(escaped),
                    _ => return Err("unsupported escape: write a backslash as \\\\".to_owned()),
                },
                Some(end) if end == quote => return Ok(text),
                Some(letter) => text.push(letter),
            }
        }
    }

    fn expect(&mut self, wanted: char) -> Result<(), String> {
        if self.takes(wanted) { Ok(()) } else { Err(format!("expected '{wanted}'")) }
    }

    fn takes(&mut self, wanted: char) -> bool {
        self.peek() == Some(wanted) && self.chars.next().is_some()
    }

    /// The next character after white space and comments.
    fn peek(&mut self) -> Option<char> {
        let (mut in_comment, mut lines) = (false, 0);
        while let Some(next) =
            self.chars.next_if(|it| in_comment || it.is_whitespace() || *it == '%')
        {
            in_comment = next != '\n' && (in_comment || next == '%');
            lines += usize::from(next == '\n');
        }
        let next = self.chars.peek().copied()?;
        self.line += lines;
        Some(next)
    }
}
