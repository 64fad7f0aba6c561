//! A *principal*: a verified name within a *realm*.
//!
//! Session keys and the authors of messages hold it as one text, so that stored and transmitted
//! formats need no field for the realm:
//!
//! ```text
//! name [ U+001F realm [ U+001F mountpoint ] ]
//! ```
//!
//! The mountpoint is there only if the realm does not name it. No part has a control character.
//! A terminal that does not speak MQTT has four parts, with its protocol before the mountpoint.

use std::sync::Arc;

const SEPARATOR: char = '\u{1f}';

/// The principal of messages that rules publish. No client can authenticate under it.
pub const RULE_PRINCIPAL: &str = "\u{1}rule";

/// The parts of a principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Principal<'a> {
    /// `None` for an anonymous client.
    pub name: Option<&'a str>,
    /// `None` outside all realms.
    pub realm: Option<&'a str>,
}

impl<'a> Principal<'a> {
    /// Reads the principal of a [`ClientKey`](crate::ClientKey).
    #[must_use]
    #[inline]
    pub fn parse(text: &'a str) -> Self {
        // Every CONNECT comes here, and `str::split` costs more than these short texts.
        let first = |text: &'a str| match text.bytes().position(|byte| byte == SEPARATOR as u8) {
            Some(at) => (&text[..at], Some(&text[at + 1..])),
            None => (text, None),
        };
        let (name, rest) = first(text);
        Self { name: Some(name).filter(|name| !name.is_empty()), realm: rest.map(|it| first(it).0) }
    }

    /// The ClientId and the principal in an [author](crate::ClientKey::author).
    #[must_use]
    pub fn of_author(author: &'a str) -> (&'a str, Self) {
        let (client_id, principal) = author.split_once('\0').unwrap_or((author, ""));
        (client_id, Self::parse(principal))
    }

    /// The mountpoint, without its `/`, that an [author](crate::ClientKey::author) has if it has any.
    #[must_use]
    pub fn mountpoint_of(author: &str) -> Option<&str> {
        author.split_once('\0')?.1.rsplit_once(SEPARATOR).map(|(_, last)| last)
    }

    /// The text of a name in the realm that its link names, under a mountpoint.
    #[must_use]
    pub fn text(name: &str, named_realm: Option<&str>, mountpoint: Option<&str>) -> Arc<str> {
        let mounted = mountpoint.map(realm_of_mountpoint).filter(|it| Some(*it) != named_realm);
        let mut text = name.to_owned();
        for part in named_realm.into_iter().chain(mounted) {
            text.push(SEPARATOR);
            text.push_str(part);
        }
        text.into()
    }

    /// The text of a terminal, which differs from that of any client of another protocol.
    #[must_use]
    pub fn of_terminal(
        name: &str,
        realm: &str,
        protocol: &str,
        mountpoint: Option<&str>,
    ) -> Arc<str> {
        let last = mountpoint.map_or(realm, realm_of_mountpoint);
        format!("{name}{SEPARATOR}{realm}{SEPARATOR}{protocol}{SEPARATOR}{last}").into()
    }
}

/// The realm of clients under a mountpoint whose link names none.
#[must_use]
pub fn realm_of_mountpoint(mountpoint: &str) -> &str {
    mountpoint.strip_suffix('/').filter(|realm| !realm.is_empty()).unwrap_or(mountpoint)
}

/// Whether a text can be the name or the realm of a principal.
#[must_use]
pub fn is_valid_part(text: &str) -> bool {
    !text.contains(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_realm_and_mountpoint_gives_another_text() {
        let all = [
            (None, None),
            (Some("x"), None),
            (None, Some("a/")),
            (None, Some("/")),
            (Some("x"), Some("a/")),
            (Some("x"), Some("b/")),
        ];
        let texts = all.map(|(realm, mountpoint)| Principal::text("u", realm, mountpoint));
        assert_eq!(texts.iter().collect::<std::collections::BTreeSet<_>>().len(), all.len());
        let realms = texts.each_ref().map(|text| Principal::parse(text).realm);
        assert_eq!(realms, [None, Some("x"), Some("a"), Some("/"), Some("x"), Some("x")]);
        assert!(texts.iter().all(|text| Principal::parse(text).name == Some("u")));
        assert_eq!(Principal::text("u", Some("a"), Some("a/")), texts[2]);
    }

    #[test]
    fn a_terminal_differs_from_a_client_only_in_its_text() {
        for mountpoint in [None, Some("p/")] {
            let texts = [
                Principal::text("u", Some("x"), mountpoint),
                Principal::of_terminal("u", "x", "p", mountpoint),
            ];
            let [client, terminal] = texts.map(|text| format!("c\0{text}"));
            assert_ne!(client, terminal);
            assert_eq!(Principal::of_author(&client), Principal::of_author(&terminal));
            assert_eq!(Principal::mountpoint_of(&client), Principal::mountpoint_of(&terminal));
        }
    }

    #[test]
    fn an_anonymous_client_has_a_realm_and_no_name() {
        let author = format!("c\0{}", Principal::text("", None, Some("a/")));
        assert_eq!(
            Principal::of_author(&author),
            ("c", Principal { name: None, realm: Some("a") })
        );
        assert_eq!(Principal::of_author("c"), ("c", Principal { name: None, realm: None }));
    }
}
