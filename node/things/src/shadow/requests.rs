//! Reads, updates and deletes a shadow.

use std::cmp::Ordering;

use serde_json::{Map, Value, json};
use verge_model::{NodeKey, UnixMillis};

use super::deleted::{self, DELETED_MAX, FORGET_AT};
use super::tree::DEPTH_MAX;
use super::{Shadow, delta, documents, metadata};
use crate::frame::Claim;
use crate::request::Rejection::{self, Invalid};
use crate::request::{Checks, Verdict};
use crate::table::{Document, Key, Table};
use crate::topic::{is_name, of_shadow, split};

/// Of `state` as compact JSON.
const STATE_BYTES_MAX: usize = 8 * 1024;
/// Named shadows of one thing.
const SHADOWS_MAX: usize = 50;
/// The same with the deleted ones, which only a node that cannot pass deletions on reaches.
const NAMES_MAX: usize = 2 * DELETED_MAX;
const INVALID_NODE: Rejection = Invalid("State contains an invalid node");

/// One request for one shadow.
pub(crate) struct Call<'a> {
    pub(crate) table: &'a mut Table,
    pub(crate) thing: &'a str,
    pub(crate) name: &'a str,
    pub(crate) node: NodeKey,
    pub(crate) at: UnixMillis,
    /// How far other nodes have stored this one's feed.
    pub(crate) passed_on: u64,
    pub(crate) checks: Checks,
    /// The thing's client has gone, and may have made later reports at its next node.
    pub(crate) has_moved_on: bool,
}

impl Call<'_> {
    pub(crate) fn get(&self) -> Result<Value, Rejection> {
        let mut document = self.existing()?.document();
        if let Some(mut delta) = delta(&document) {
            document["state"]["delta"] = delta["state"].take();
        }
        Ok(document)
    }

    /// Returns the answer, and adds the topics and bodies of the other messages to `news`.
    pub(crate) fn update(
        &mut self,
        fields: &Map<String, Value>,
        news: &mut Vec<(String, Value)>,
    ) -> Result<Value, Rejection> {
        let given = fields.get("state").ok_or(Invalid("Missing required node: state"))?;
        let cleared = json!({"desired": null, "reported": null});
        let state = if given.is_null() { &cleared } else { given };
        check_state(state)?;
        let before = self.stored()?;
        self.check_version(fields, &before)?;
        let mut after = before.clone();
        let rest = self
            .has_moved_on
            .then(|| before.not_overtaken(state, self.node, self.at..self.table.now));
        after.update(rest.as_ref().unwrap_or(state), self.node, self.at);
        let current = after.document();
        let bytes = current["state"].to_string().len();
        // A merge can exceed the limit, and that shadow must stay usable.
        if bytes > STATE_BYTES_MAX && bytes > before.state().to_string().len() {
            return Err(Rejection::TooLarge);
        }
        if !before.exists() && !self.name.is_empty() {
            self.check_room(before.version == 0)?;
        }
        self.claim(fields, &before)?;
        let answer = json!({"state": given, "metadata": metadata(given, self.at.0 / 1_000), "version": after.version});
        self.table.change(&self.key(), Document::Shadow(after))?;
        let topic = |rest| of_shadow(self.thing, self.name, rest);
        news.extend(delta(&current).map(|it| (topic("update/delta"), it)));
        news.push((topic("update/documents"), documents(&before, current)));
        Ok(answer)
    }

    pub(crate) fn delete(&mut self, fields: &Map<String, Value>) -> Result<Value, Rejection> {
        let mut shadow = self.existing()?;
        self.check_version(fields, &shadow)?;
        self.claim(fields, &shadow)?;
        shadow.delete(self.node, self.at);
        let answer = json!({"version": shadow.version});
        self.table.change(&self.key(), Document::Shadow(shadow))?;
        Ok(answer)
    }

    fn check_version(&self, fields: &Map<String, Value>, shadow: &Shadow) -> Result<(), Rejection> {
        let Some(given) = fields.get("version") else { return Ok(()) };
        let may_ask = !self.checks.are_waived && self.checks.verdict.is_none();
        match given.as_u64().ok_or(Invalid("Invalid version"))?.cmp(&shadow.version.into()) {
            Ordering::Equal => Ok(()),
            // The client has read it at a node that is ahead of this one.
            Ordering::Greater if may_ask => Err(Rejection::Unchecked(None)),
            Ordering::Greater | Ordering::Less => Err(Rejection::Version(None)),
        }
    }

    /// Of the requests with one `version`, at any nodes, only the first may change the shadow.
    fn claim(&self, fields: &Map<String, Value>, shadow: &Shadow) -> Result<(), Rejection> {
        let (Checks { are_waived, verdict, claimed, .. }, position) =
            (self.checks, shadow.position());
        match verdict {
            _ if are_waived || !fields.contains_key("version") => Ok(()),
            Some(Verdict::Unanswered) => Ok(()),
            Some(Verdict::Confirmed) if claimed == Some(position) => Ok(()),
            Some(Verdict::Denied) => Err(Rejection::Version(None)),
            Some(Verdict::Confirmed) | None => {
                let claim = Claim { name: self.name.into(), position, by: self.node };
                Err(Rejection::Unchecked(Some(claim)))
            }
        }
    }

    fn key(&self) -> Key {
        Key::Shadow { thing: self.thing.into(), name: self.name.into() }
    }

    fn stored(&self) -> Result<Shadow, Rejection> {
        if !self.name.is_empty() && !is_name(self.name) {
            return Err(Invalid("Invalid shadow name"));
        }
        Ok(self
            .table
            .row(&self.key())?
            .and_then(|it| it.document.into_shadow())
            .unwrap_or_default())
    }

    fn existing(&self) -> Result<Shadow, Rejection> {
        let name = if self.name.is_empty() { split(self.thing).1 } else { self.name };
        Some(self.stored()?).filter(Shadow::exists).ok_or_else(|| Rejection::NoShadow(name.into()))
    }

    fn check_room(&mut self, is_new_name: bool) -> Result<(), Rejection> {
        let mut named = self.table.shadows_of(self.thing)?;
        if is_new_name && named.values().filter(|exists| !**exists).count() >= FORGET_AT {
            deleted::forget(self.table, self.thing, self.passed_on, |_| false)?;
            named = self.table.shadows_of(self.thing)?;
        }
        named.remove("");
        if named.values().filter(|exists| **exists).count() >= SHADOWS_MAX {
            return Err(Invalid("The thing has too many named shadows"));
        }
        if is_new_name && named.len() >= NAMES_MAX { Err(Rejection::Deletions) } else { Ok(()) }
    }
}

fn check_state(state: &Value) -> Result<(), Rejection> {
    let sections = state.as_object().ok_or(Invalid("State node must be an object"))?;
    sections.iter().try_for_each(|(key, value)| match key.as_str() {
        "desired" | "reported" if value.is_object() || value.is_null() => check_value(value, 0),
        "desired" => Err(Invalid("Desired node must be an object")),
        "reported" => Err(Invalid("Reported node must be an object")),
        _ => Err(INVALID_NODE),
    })
}

fn check_value(value: &Value, depth: usize) -> Result<(), Rejection> {
    match value {
        Value::Object(_) | Value::Array(_) if depth == DEPTH_MAX => {
            Err(Invalid("JSON contains too many levels of nesting; maximum is 8"))
        }
        Value::Array(all) if all.contains(&Value::Null) => Err(INVALID_NODE),
        Value::Array(all) => all.iter().try_for_each(|it| check_value(it, depth + 1)),
        Value::Object(all) => all.values().try_for_each(|it| check_value(it, depth + 1)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
    }
}
