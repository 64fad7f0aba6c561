//! Verge's ACL file: TOML with a table of roles and a list of [rules](crate::data).

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use toml::Spanned;

use super::LineError;
use crate::data;
use crate::rule_set::RuleSet;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The users of each role.
    #[serde(default)]
    roles: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    rules: Vec<Spanned<BTreeMap<String, Value>>>,
}

pub(super) fn parse(text: &str) -> Result<RuleSet, LineError> {
    let line_ends: Vec<usize> = text.match_indices('\n').map(|(at, _)| at).collect();
    let line_of = |offset: usize| 1 + line_ends.partition_point(|end| *end < offset);
    let file: File = toml::from_str(text).map_err(|error| LineError {
        line: line_of(error.span().map_or(0, |span| span.start)),
        cause: error.message().replace('\n', " "),
    })?;
    let rules = file.rules.into_iter().map(|entry| {
        let line = line_of(entry.span().start);
        let fields = Value::Object(entry.into_inner().into_iter().collect());
        data::rule(line, &fields).map_err(|cause| LineError { line, cause })
    });
    let mut set = RuleSet::new(rules.collect::<Result<_, _>>()?);
    for (role, users) in file.roles {
        for user in users {
            set.roles.entry(user).or_default().push(role.clone());
        }
    }
    Ok(set)
}
