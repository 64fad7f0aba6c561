//! `delpaths`, which `del` calls too. As in jq, every path refers to the input. `jaq`'s own deletes
//! one path after another, so that a deletion from an array shifts the indexes of later ones.

use std::collections::BTreeMap;
use std::ops::Range;

use jaq_core::box_iter::box_once;
use jaq_core::native::{Fun, v};
use jaq_core::path::Opt;
use jaq_core::{Error, Exn, Native, ValT};
use jaq_json::{Map, Rc, Val, ValX};

use super::{Data, fuel};

type Path<'p> = &'p [Val];

pub(super) fn filter() -> Fun<Data> {
    let filter =
        Native::<Data>::new(|(mut context, input)| box_once(delete_all(input, &context.pop_var())));
    ("delpaths", v(1), filter)
}

fn delete_all<'a>(input: Val, paths: &Val) -> ValX<'a> {
    let paths = items(paths)?.iter().map(items).collect::<Result<Vec<_>, _>>()?;
    Ok(delete(input, paths)?.unwrap_or(Val::Null))
}

fn items<'a>(value: &Val) -> Result<&[Val], Exn<'a, Val>> {
    match value {
        Val::Arr(items) => Ok(items),
        _ => Err(Error::str("delpaths takes an array of arrays").into()),
    }
}

/// What remains of `value`, or `None` if a path names the value itself.
fn delete<'a>(mut value: Val, paths: Vec<Path<'_>>) -> Result<Option<Val>, Exn<'a, Val>> {
    fuel::spend(paths.len() * fuel::STEP_COST + fuel::size(&value), ())?;
    if paths.iter().any(|path| path.is_empty()) {
        return Ok(None);
    }
    match &mut value {
        Val::Null => {}
        Val::Obj(fields) => delete_fields(Rc::make_mut(fields), paths)?,
        Val::Arr(items) => delete_items(Rc::make_mut(items), paths)?,
        // `jaq` deletes a slice of a string, and has the error for everything else.
        _ => {
            for path in paths {
                fuel::spend(fuel::size(&value), ())?;
                value = value.map_index(&path[0], Opt::Essential, |_| std::iter::empty())?;
            }
        }
    }
    Ok(Some(value))
}

fn delete_fields<'a>(fields: &mut Map, paths: Vec<Path<'_>>) -> Result<(), Exn<'a, Val>> {
    let mut within = BTreeMap::<usize, Vec<Path<'_>>>::new();
    for path in paths {
        if let Some(index) = fields.get_index_of(&path[0]) {
            within.entry(index).or_default().push(&path[1..]);
        }
    }
    let mut kept = vec![true; fields.len()];
    for (index, paths) in within {
        kept[index] = delete_within(&mut fields[index], paths)?;
    }
    let mut kept = kept.into_iter();
    fields.retain(|_, _| kept.next() == Some(true));
    Ok(())
}

fn delete_items<'a>(items: &mut Vec<Val>, paths: Vec<Path<'_>>) -> Result<(), Exn<'a, Val>> {
    let mut within = BTreeMap::<usize, Vec<Path<'_>>>::new();
    let mut kept = vec![true; items.len()];
    for mut path in paths {
        let mut range = 0..items.len();
        while let [Val::Obj(bounds), rest @ ..] = path {
            (range, path) = (slice(range, bounds)?, rest);
            fuel::spend(fuel::STEP_COST, ())?;
        }
        let Some((index, rest)) = path.split_first() else {
            fuel::spend(range.len(), ())?;
            kept[range].fill(false);
            continue;
        };
        if let Some(index) = position(&range, index)?.filter(|index| range.contains(index)) {
            within.entry(index).or_default().push(rest);
        }
    }
    for (index, paths) in within {
        kept[index] &= delete_within(&mut items[index], paths)?;
    }
    let mut kept = kept.into_iter();
    items.retain(|_| kept.next() == Some(true));
    Ok(())
}

/// Returns whether anything remains of `value`.
fn delete_within<'a>(value: &mut Val, paths: Vec<Path<'_>>) -> Result<bool, Exn<'a, Val>> {
    let remains = delete(std::mem::take(value), paths)?;
    Ok(remains.map(|remains| *value = remains).is_some())
}

/// The part of `range` that `{"start": …, "end": …}` selects.
fn slice(range: Range<usize>, bounds: &Map) -> Result<Range<usize>, Error<Val>> {
    let bound = |name: &'static str, default| match bounds.get(&Val::utf8_str(name)) {
        None | Some(Val::Null) => Ok(default),
        Some(index) => {
            position(&range, index).map(|at| at.unwrap_or(0).clamp(range.start, range.end))
        }
    };
    let start = bound("start", range.start)?;
    Ok(start..bound("end", range.end)?.max(start))
}

/// A negative index counts from the end of `range`. The result may be outside of it.
fn position(range: &Range<usize>, index: &Val) -> Result<Option<usize>, Error<Val>> {
    let number = if let Val::Num(number) = index { number.as_isize() } else { None };
    let number = number.ok_or_else(|| Error::typ(index.clone(), "integer"))?;
    Ok(if number < 0 { range.end } else { range.start }.checked_add_signed(number))
}
