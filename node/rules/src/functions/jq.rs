//! `jq(program, json)`, run by `jaq`.
//!
//! A program may not loop: it cannot use [`LOOPS`] or a recursive definition, and `range` is
//! bounded. Its work counts against the rule's budget ([`fuel`]). Programs are constants, written
//! by the operator.

mod delete;
mod fuel;
mod growth;

use std::fmt::{self, Display, Write};
use std::sync::Arc;

use jaq_core::load::parse::Def;
use jaq_core::load::{Arena, File, Loader};
use jaq_core::native::{Fun, v};
use jaq_core::{Compiler, Ctx, Error, Native, Vars, data};
use jaq_json::Val;

use super::{Call, Function, Prepared, function as f, literal};
use crate::ast::Expr;
use crate::schema::Schemas;
use crate::value::{DEPTH_MAX, Value};
use crate::{Result, codec};

const LOOPS: [&str; 5] = ["repeat", "while", "until", "recurse", "combinations"];

/// Native filters that would reach outside the program.
const WITHHELD: [&str; 3] = ["env", "debug_empty", "stderr_empty"];

/// Takes the place of the unbounded `range`.
const PRELUDE: &str = "def unbounded($a; $b; $c): range($a; $b; $c); \
    def range($a; $b; $c): limit(10000; unbounded($a; $b; $c)); \
    def range($a; $b): range($a; $b; 1); def range($b): range(0; $b; 1);";

/// Replaces `jaq`'s definitions, which recurse along a path of any length, and delete wrongly
/// ([`delete`]). Like those, these cost only their call.
const PATHS: &str = r#"def unbounded($p): getpath($p);
    def getpath($p): if ($p | length) > 1000 then error("the path is too long") else unbounded($p) end;
    def setpath($p; $x): getpath($p) = $x;
    def del(f): delpaths([path(f)]);"#;

/// Most brackets and pipes of a program, which bounds the depth of `jaq`'s recursion.
const NESTING_MAX: usize = 200;

/// Most of the other operators and keywords that nest, for the same reason.
const CHAINED_MAX: usize = 4_000;

const CHAINING: [&str; 9] = ["and", "def", "elif", "foreach", "if", "label", "or", "reduce", "try"];

/// Stack for `jaq`, which takes about 800 bytes to print each level of a value. [`fuel`] stops a
/// value within 32 repetitions of passing 1,000 levels, and `setpath` can add 1,000 in each.
/// A thread with less gets a temporary one for each call.
const STACK_BYTES: usize = 64 << 20;

/// What a byte of input costs, in the unit of the budget.
const INPUT_COST: usize = 32;

const INVALID: &str = "the program is not valid jq";

pub(super) const TABLE: &[Function] = &[f("jq", 2..=3, run).prepared_by(prepare)];

type Data = data::JustLut<Val>;

#[derive(Clone)]
pub(crate) struct Program(Arc<jaq_core::Filter<Data>>);

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Program")
    }
}

fn prepare(arguments: &[Expr], _: &Schemas) -> Result<Option<Prepared>> {
    let program = literal(arguments, 0).ok_or("the program must be a constant string")?;
    check_size(program)?;
    check_ends(program)?;
    stacker::maybe_grow(STACK_BYTES, STACK_BYTES, || compile(program).map(Prepared::Jq).map(Some))
}

fn compile(program: &str) -> Result<Program> {
    let code = format!("{PRELUDE} {program}");
    let definitions = jaq_core::defs().chain(jaq_std::defs()).chain(jaq_json::defs());
    let definitions = definitions.filter(|definition| definition.name != "delpaths");
    let paths = jaq_core::load::parse(PATHS, |parser| parser.defs()).ok_or(INVALID)?;
    let mut definitions = needed(definitions.chain(paths).collect(), &code);
    definitions.iter_mut().for_each(|it| fuel::Meter::of_library().term(&mut it.body));
    let mut body = jaq_core::load::parse(&code, |parser| parser.term()).ok_or(INVALID)?;
    fuel::Meter::default().term(&mut body);
    definitions.push(Def { name: "main", args: Vec::new(), body });
    let arena = Arena::default();
    let modules = Loader::new(definitions).load(&arena, File { code: "main", path: () });
    let modules = modules.map_err(|_| INVALID)?;
    let standard = jaq_std::funs().filter(|(name, ..)| !WITHHELD.contains(name));
    let json = jaq_json::funs().filter(|(name, ..)| *name != "fromjson").chain([from_json()]);
    let own = fuel::filters().into_iter().chain(growth::filters()).chain([delete::filter()]);
    let functions = jaq_core::funs().chain(standard).chain(json).chain(own);
    let filter = Compiler::default().with_funs(functions).compile(modules).map_err(|errors| {
        let names = errors.iter().flat_map(|(_, errors)| errors).map(|(name, _)| *name);
        format!("not defined: {}", names.collect::<Vec<_>>().join(", "))
    })?;
    Ok(Program(Arc::new(filter)))
}

/// `fromjson`, which `tonumber` calls too. `jaq`'s own has no limit on the depth.
fn from_json() -> Fun<Data> {
    fn values(input: &Val) -> Vec<Result<Val>> {
        let Val::TStr(text) = input else { return vec![Err("not a string".to_owned())] };
        let brackets = text.iter().filter(|byte| b"[{".contains(byte)).count();
        if brackets > DEPTH_MAX
            && let Err(cause) = codec::from_json(text)
        {
            return vec![Err(cause)];
        }
        let mut values = Vec::new();
        for value in jaq_json::read::parse_many(text) {
            if values.last().is_some_and(Result::is_err) {
                break;
            }
            values.push(value.map_err(|error| error.to_string()));
        }
        values
    }
    let filter = Native::<Data>::new(|(_, input)| {
        let failed = |cause| Error::str(format!("cannot parse JSON: {cause}")).into();
        Box::new(values(&input).into_iter().map(move |value| value.map_err(failed)))
    });
    ("fromjson", v(0), filter)
}

/// The definitions that `code` may call, directly or through others. The rest need not compile.
fn needed<'a>(all: Vec<Def<&'a str>>, code: &str) -> Vec<Def<&'a str>> {
    let (mut mentioned, mut needed) = (code.to_owned(), Vec::new());
    // A definition calls only earlier ones.
    for definition in all.into_iter().rev() {
        let mut words =
            mentioned.split(|ch: char| !ch.is_alphanumeric() && !['_', '@'].contains(&ch));
        if words.any(|word| word == definition.name) {
            mentioned += &format!(" {:?}", definition.body);
            needed.insert(0, definition);
        }
    }
    needed
}

fn check_size(program: &str) -> Result<()> {
    if program.matches(['(', '[', '{', '|', '-', ',']).count() > NESTING_MAX {
        return Err(format!("the program has more than {NESTING_MAX} brackets and operators"));
    }
    let words = program.split(|ch: char| !ch.is_alphabetic()).filter(|it| CHAINING.contains(it));
    let signs =
        program.replace("==", "=").matches(['+', '*', '/', '%', '<', '>', '=', '?']).count();
    if words.count() + signs > CHAINED_MAX {
        return Err(format!("the program has more than {CHAINED_MAX} operators and keywords"));
    }
    Ok(())
}

/// Refuses a program that might not end.
fn check_ends(program: &str) -> Result<()> {
    let is_part = |ch: char| ch.is_alphanumeric() || ['_', '.', '$'].contains(&ch);
    // The definitions that are not complete yet, each with its depth of parentheses.
    let (mut open, mut depth, mut previous) = (Vec::<(&str, i32)>::new(), 0, "");
    for piece in program.split_inclusive(|ch| !is_part(ch)) {
        let word = piece.trim_end_matches(|ch| !is_part(ch));
        if previous == "def" && !word.is_empty() {
            open.push((word, depth));
        } else if LOOPS.contains(&word) || word == "unbounded" || open.iter().any(|it| it.0 == word)
        {
            return Err(format!("{word} might not end: loops and recursion are not supported"));
        }
        depth += i32::from(piece.ends_with('(')) - i32::from(piece.ends_with(')'));
        open.pop_if(|(_, at)| piece.ends_with(';') && *at == depth);
        previous = if word.is_empty() { previous } else { word };
    }
    Ok(())
}

fn run(call: &Call<'_>) -> Result<Value> {
    let Some(Prepared::Jq(Program(filter))) = call.prepared else { return Ok(Value::Undefined) };
    // Our own parser comes first, because it limits the depth.
    let input = call[1].bytes().map_or(Ok(call[1].clone()), |text| codec::from_json(text))?;
    let json = codec::to_json(&input);
    call.spend(json.len() * INPUT_COST)?;
    let input = jaq_json::read::parse_single(&json).map_err(|error| error.to_string())?;
    let context = Ctx::<Data>::new(&filter.lut, Vars::new([]));
    let text_of = |output: jaq_core::ValX<'_, Val>| match output.map_err(|it| it.get_err()) {
        // The exact limit is the parser's, which reads the text.
        Ok(value) if fuel::is_deeper(&value, 2 * DEPTH_MAX, &mut call.budget.get()) => {
            Err(format!("a value is nested more than {DEPTH_MAX} deep"))
        }
        Ok(value) => text_within(&value, call.budget.get()),
        Err(Ok(error)) => Err(text_within(&error, call.budget.get()).unwrap_or_else(|cause| cause)),
        Err(Err(_)) if fuel::found_deep_value() => {
            Err(format!("a value is nested more than {} deep", fuel::LEVELS_MAX))
        }
        Err(Err(_)) => Err("the program halted".to_owned()),
    };
    let work = || {
        let outputs = filter.id.run((context, input)).map(|output| {
            let text = text_of(output)?;
            call.spend(text.len()).and(codec::from_json(text.as_bytes()))
        });
        outputs.collect()
    };
    let (outputs, used) =
        stacker::maybe_grow(STACK_BYTES, STACK_BYTES, || fuel::with(call.budget.get(), work));
    call.spend(used).and(outputs)
}

/// Prints at most `bytes_max`. Values share their parts, so a small one can have an enormous text.
fn text_within(value: &impl Display, bytes_max: usize) -> Result<String> {
    struct Bounded(String, usize);
    impl Write for Bounded {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.1 = self.1.checked_sub(text.len()).ok_or(fmt::Error)?;
            self.0.write_str(text)
        }
    }
    let mut text = Bounded(String::new(), bytes_max);
    write!(text, "{value}").map_err(|_| "the result of jq is too large")?;
    Ok(text.0)
}
