//! Keeps secrets out of the mesh's configuration, which every node stores whatever a value's target.

use serde_json::Value;
use verge_config::load::value_of_text;
use verge_config::secrets::{HIDDEN, Secrecy, conceal, looks_random};
use verge_service::fleet::revisions::{Edit, FILE_PREFIX, Target};

/// The ends of the keys that name a file with a secret.
const SECRET_FILES: [&str; 3] = ["secret_file", "passphrase_file", "token_file"];

/// The ends of the names of the keys and tokens that Verge itself writes.
const SECRET_NAMES: [&str; 2] = [".secret", ".token"];

/// Those of files with the hashes of passwords.
const PASSWORD_FILES: [&str; 1] = ["users_file"];

/// Why an edit would give a secret to nodes that do not need it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Leak {
    #[error("{0} has a private key, and every node would get it")]
    PrivateKey(String),
    #[error("{0} has a secret, and every node would store it: {REMEDY}")]
    Secret(String),
    #[error("{0} may have a secret, and every node would store it: {REMEDY}; force overrides this")]
    Doubt(String),
}

const REMEDY: &str =
    "put the secret into a file at the node that needs it, and name that in secret_file";

/// Checks `edits`, which are made over `values`. Force admits what only looks like a secret, or is meant for every node.
pub(super) fn check(edits: &[Edit], values: &[Edit], is_forced: bool) -> Result<(), Leak> {
    let all = || edits.iter().chain(values);
    for edit in edits {
        let (key, is_for_all) = (edit.key.clone(), edit.target == Target::All);
        if edit.value.as_ref().is_some_and(|value| value.contains("PRIVATE KEY-----")) {
            return Err(Leak::PrivateKey(key));
        }
        let of_hashes =
            (!is_for_all && is_file_among(edit, all(), &PASSWORD_FILES)).then_some(Secrecy::Likely);
        match secrecy(edit, all()).max(of_hashes) {
            Some(Secrecy::Certain) if !is_for_all => return Err(Leak::Secret(key)),
            Some(Secrecy::Certain | Secrecy::Likely) if !is_forced => return Err(Leak::Doubt(key)),
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// An edit as answers show it. `others` may name it, if it is a file.
pub(super) fn shown(edit: &Edit, others: &[Edit]) -> Edit {
    let Some(text) = &edit.value else { return edit.clone() };
    let mut value = value_of_text(&edit.key, text);
    let text = match edit.key.starts_with(FILE_PREFIX) {
        true if has_hashes(text) || secrecy(edit, others.iter()).is_some() => HIDDEN.to_owned(),
        false if conceal(&edit.key, &mut value) >= Some(Secrecy::Likely) => {
            value.as_str().map_or_else(|| value.to_string(), str::to_owned)
        }
        true | false => text.clone(),
    };
    Edit::new(edit.target.clone(), &edit.key, Some(&text))
}

fn secrecy<'a>(edit: &Edit, others: impl Iterator<Item = &'a Edit>) -> Option<Secrecy> {
    match edit.key.starts_with(FILE_PREFIX) {
        true => {
            let text = edit.value.as_deref()?.trim();
            let is_named = SECRET_NAMES.iter().any(|end| edit.key.ends_with(end))
                || is_file_among(edit, others, &SECRET_FILES);
            let is_one_key = !text.contains(char::is_whitespace)
                && !text.starts_with(['{', '['])
                && looks_random(text);
            is_named.then_some(Secrecy::Certain).or(is_one_key.then_some(Secrecy::Likely))
        }
        false => conceal(&edit.key, &mut value_of_text(&edit.key, edit.value.as_ref()?)),
    }
}

/// Whether lines of it are `NAME:$ALGORITHM$…`.
fn has_hashes(text: &str) -> bool {
    text.lines().any(|line| {
        line.split_once(":$").is_some_and(|(_, hash)| hash.contains('$') && !hash.contains('{'))
    })
}

/// Whether `file` sends a file that one of `others` names in a key with one of these `ends`.
fn is_file_among<'a>(
    file: &Edit,
    mut others: impl Iterator<Item = &'a Edit>,
    ends: &[&str],
) -> bool {
    fn names(key: &str, value: &Value, file: &str, ends: &[&str]) -> bool {
        match value {
            Value::Array(items) => items.iter().any(|item| names(key, item, file, ends)),
            Value::Object(fields) => {
                fields.iter().any(|(key, value)| names(key, value, file, ends))
            }
            Value::String(path) => path.contains(file) && ends.iter().any(|end| key.ends_with(end)),
            Value::Null | Value::Bool(_) | Value::Number(_) => false,
        }
    }
    let reference = format!("@{}", file.key);
    let is_named_by = |other: &Edit| {
        let text = other.value.as_deref().filter(|_| super::risks::names(other, &file.key));
        text.is_some_and(|text| {
            names(&other.key, &value_of_text(&other.key, text), &reference, ends)
        })
    };
    file.key.starts_with(FILE_PREFIX) && file.value.is_some() && others.any(is_named_by)
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;

    fn edit(target: &str, line: &str) -> Edit {
        let (key, value) = line.split_once('=').unwrap();
        Edit::new(target.to_owned().try_into().unwrap(), key, Some(value))
    }

    #[test]
    fn security_a_secret_for_some_nodes_is_refused_even_with_force() {
        let sink = edit("role:cloud", "sinks=[{ options = { 'sasl.password' = 'hunter2' } }]");
        let hook = edit("node:a", "webhooks=[{ secret_file = '@files/token' }]");
        let file = edit("node:a", "files/token=hunter2");
        assert_eq!(check(from_ref(&sink), &[], true), Err(Leak::Secret("sinks".into())));
        assert_eq!(
            check(from_ref(&file), from_ref(&hook), true),
            Err(Leak::Secret("files/token".into()))
        );
        for edit in [sink, file] {
            assert!(!shown(&edit, from_ref(&hook)).value.unwrap().contains("hunter2"));
        }
    }

    #[test]
    fn security_a_file_with_a_key_is_refused_although_nothing_names_it() {
        let own = [edit("role:cloud", "files/admin.secret=anything")];
        assert_eq!(check(&own, &[], true), Err(Leak::Secret("files/admin.secret".into())));
        let renamed = [edit("all", "files/a.txt=9f86d081884c7d659a2feaa0c55ad015a3bf4f1b\n")];
        assert_eq!(check(&renamed, &[], false), Err(Leak::Doubt("files/a.txt".into())));
    }

    #[test]
    fn security_a_secret_for_every_node_needs_force() {
        let hook = [edit("all", "webhooks=[{ headers = { authorization = 'a' } }]")];
        assert_eq!(check(&hook, &[], false), Err(Leak::Doubt("webhooks".into())));
        assert_eq!(check(&hook, &[], true), Ok(()));
        let plain = [edit(
            "node:a",
            "webhooks=[{ secret_file = '/etc/a', headers = { x-fleet = 'north' } }]",
        )];
        assert_eq!((check(&plain, &[], false), &shown(&plain[0], &[])), (Ok(()), &plain[0]));
    }
}
