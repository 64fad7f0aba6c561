//! Compares topic filters. A leading wildcard includes the topics that begin with `$` here.

/// Stands for a level with a client's name. No topic has this character.
pub(super) const NAME: &str = "\0";

/// Whether `outer` matches every topic that `inner` does. `inner` may be a topic.
#[must_use]
pub fn covers(outer: &str, inner: &str) -> bool {
    let (mut outer, mut inner) = (outer.split('/'), inner.split('/'));
    loop {
        match (outer.next(), inner.next()) {
            (Some("#"), _) | (None, None) => return true,
            (Some(wanted), Some(level)) if level != "#" && (wanted == "+" || wanted == level) => {}
            _ => return false,
        }
    }
}

/// Whether some topic matches both.
#[must_use]
pub fn overlap(one: &str, other: &str) -> bool {
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    loop {
        match (one.next(), other.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

/// The filter that matches the topics of both, if they [`overlap`].
#[must_use]
pub fn intersection(one: &str, other: &str) -> Option<String> {
    let (mut ones, mut others, mut levels) = (one.split('/'), other.split('/'), Vec::new());
    loop {
        match (ones.next(), others.next()) {
            (Some("#"), level) => break levels.extend(level.into_iter().chain(others)),
            (level, Some("#")) => break levels.extend(level.into_iter().chain(ones)),
            (Some(a), Some(b)) => levels.push(if a == "+" { b } else { a }),
            (None, _) | (_, None) => break,
        }
    }
    overlap(one, other).then(|| levels.join("/"))
}

/// Whether a filter matches every topic of `personal`, for every name.
pub(super) fn covers_others(filter: &str, personal: &str) -> bool {
    covers(filter, &personal.replace(NAME, "+"))
}

/// Whether a filter matches topics of `personal` for any name.
pub(super) fn reaches_others(filter: &str, personal: &str) -> bool {
    let mut levels = filter.split('/').chain(std::iter::repeat("#"));
    let is_any_name = |wanted| matches!((levels.next(), wanted), (Some("+" | "#"), NAME));
    overlap(filter, &personal.replace(NAME, "+")) && personal.split('/').any(is_any_name)
}
