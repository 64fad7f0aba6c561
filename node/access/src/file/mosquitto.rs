//! Mosquitto's `acl_file`.
//!
//! The order of its lines does not matter. Mosquitto asks the user's denials, the user's grants,
//! pattern denials and pattern grants, and denies everything else.

use super::LineError;
use crate::pattern::Pattern;
use crate::rule::{Permission, Rule, Topics, Who};
use crate::rule_set::RuleSet;
use crate::template::{Part, Template};

pub(super) fn parse(text: &str) -> Result<RuleSet, LineError> {
    let (mut topics, mut patterns) = (Vec::new(), Vec::new());
    // Lines before the first `user` are for anonymous clients only.
    let mut user = Who::Anonymous;
    for (line, content) in (1..).zip(text.lines().map(str::trim)) {
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        let failed = |cause| LineError { line, cause };
        match first_word(content) {
            ("user", name) if !name.is_empty() => {
                user = Who::having("username", name);
            }
            ("topic", rest) => {
                let rule = rule(line, rest, Pattern::plain).map_err(failed)?;
                topics.push(Rule { who: user.clone(), ..rule });
            }
            ("pattern", rest) => {
                let pattern = |text: &str| Pattern::of_levels(text, |level| Ok(template(level)));
                patterns.push(rule(line, rest, pattern).map_err(failed)?);
            }
            _ => {
                let forms = "expected `user NAME`, `topic [ACCESS] FILTER` or `pattern [ACCESS] \
                             FILTER` (Mosquitto), `[[rules]]` (Verge) or `{allow, …}.` (EMQX)";
                return Err(failed(forms.to_owned()));
            }
        }
    }
    for rules in [&mut topics, &mut patterns] {
        rules.sort_by_key(|rule| rule.permission == Permission::Allow);
    }
    if let Some(line) = patterns.iter().map(|rule| rule.number).min() {
        // Mosquitto applies no pattern to a client with a wildcard in either of its names.
        let wild = ["username", "clientid"].map(|name| Who::matching(name, "[+#]"));
        let who = Who::Any(wild.into_iter().flatten().collect());
        topics.push(Rule { who, ..Rule::for_all(line, Permission::Deny) });
    }
    topics.extend(patterns);
    let mut set = RuleSet::new(topics);
    set.otherwise = Some(Permission::Deny);
    set.grants_subscriptions = true;
    Ok(set)
}

/// Parses `[ACCESS] FILTER`. A filter may contain spaces only after an access word.
fn rule(
    line: usize,
    text: &str,
    pattern: impl Fn(&str) -> Result<Pattern, String>,
) -> Result<Rule, String> {
    let (access, filter) = match first_word(text) {
        (filter, "") => ("readwrite", filter),
        both => both,
    };
    let (permission, subscribe, publish) = match access {
        "read" => (Permission::Allow, true, false),
        "write" => (Permission::Allow, false, true),
        "readwrite" => (Permission::Allow, true, true),
        "deny" => (Permission::Deny, true, true),
        _ => return Err(format!("unknown access {access:?}: use read, write, readwrite or deny")),
    };
    let topics = vec![Topics::Pattern(pattern(filter)?)];
    Ok(Rule { publish, subscribe, topics, ..Rule::for_all(line, permission) })
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once([' ', '\t']).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

/// A level in which `%c` is the ClientId and `%u` the user name.
fn template(level: &str) -> Template {
    let mut pieces = level.split('%');
    let mut parts = vec![Part::Text(pieces.next().unwrap_or_default().to_owned())];
    for piece in pieces {
        let (name, rest) = match piece.split_at_checked(1) {
            Some(("c", rest)) => (Some("clientid"), rest.to_owned()),
            Some(("u", rest)) => (Some("username"), rest.to_owned()),
            Some(_) | None => (None, format!("%{piece}")),
        };
        parts.extend(name.map(|name| Part::Value(name.to_owned())));
        parts.push(Part::Text(rest));
    }
    Template::of_parts(parts)
}
