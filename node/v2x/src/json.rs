//! Finds fields in a message's JSON, each under any of several pointers.

use serde_json::Value;
use verge_model::LatLon;

use crate::error::Result;
use crate::site::{ROAD_SEGMENT, Site, intersection_id};

/// `None` if the payload is not a JSON object. No binary form begins like one.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<Value>> {
    let text = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    let is_object = text.trim_ascii_start().starts_with(b"{");
    Ok(is_object.then(|| serde_json::from_slice(text)).transpose()?)
}

pub(crate) fn first<'a>(json: &'a Value, pointers: &[&str]) -> Option<&'a Value> {
    // `Value::pointer` allocates for every level.
    let follow = |path: &&str| {
        path.split('/').skip(1).try_fold(json, |json, key| match json {
            Value::Array(items) => items.get(key.parse::<usize>().ok()?),
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::String(_)
            | Value::Object(_) => json.get(key),
        })
    };
    pointers.iter().find_map(follow)
}

/// A whole number, bare or as the `value` of an object that also has its confidence.
pub(crate) fn number<T: TryFrom<i64>>(json: &Value, pointers: &[&str]) -> Option<T> {
    let found = first(json, pointers)?;
    let found = found.get("value").unwrap_or(found);
    let whole = found.as_i64().or_else(|| found.as_f64().map(|it| it.round() as i64));
    T::try_from(whole?).ok()
}

/// The entries of a list, if there is one.
pub(crate) fn items<'a>(json: &'a Value, pointers: &[&str]) -> std::slice::Iter<'a, Value> {
    first(json, pointers).and_then(Value::as_array).map_or(&[][..], Vec::as_slice).iter()
}

/// The site of a MAPEM or SPATEM.
pub(crate) fn intersections(
    message: &Value,
    position: fn(&Value) -> Option<LatLon>,
) -> Option<Site> {
    let segments =
        items(message, &["/road_segments", "/roadSegments"]).map(|it| (it, ROAD_SEGMENT));
    let all = items(message, &["/intersections"]).map(|it| (it, 0)).chain(segments);
    let all = all.filter_map(|(it, kind)| {
        let id = intersection_id(
            number(it, &["/id/region", "/region"]),
            number(it, &["/id/id", "/id"])?,
        );
        Some((id | kind, first(it, &["/ref_point", "/refPoint"]).and_then(position)))
    });
    let site = Site::of_intersections(all, number(message, &["/layer_id", "/layerID"]))?;
    Some(site.with_content(message))
}

/// Changes an inner object, under the first of its names that the object has.
pub(crate) fn change(json: &mut Value, names: &[&str], change: impl FnOnce(&mut Value)) {
    if let Some(name) = names.iter().find(|name| json.get(name).is_some_and(Value::is_object)) {
        change(&mut json[name]);
    }
}
