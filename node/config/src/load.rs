//! Merges role profile, file, environment and command line; a later source wins. Each value is
//! checked on its own, so that an error names the place where it was written.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use serde_json::{Map, Value};
use verge_model::{NodeId, Role};

use super::error::{ConfigError, Source};
use super::keys::{Kind, kind};
use super::sections::Config;
use super::{profile, tables, typed};

/// Largest configuration file that is read.
const CONFIG_FILE_BYTES_MAX: u64 = 4 << 20;

/// Environment variables with this prefix are settings.
const ENV_PREFIX: &str = "VERGE__";

/// Keys without effect. Files, enrolments and revisions of `742e8a18` have them.
const REMOVED: [&str; 2] = ["mesh.verify_relayed", "mesh.wire_max"];

const ENROLMENT: Source = Source::Flag("enrolment");

/// The source of a value that came through the mesh.
pub const MESH: Source = Source::Flag("mesh configuration");

/// A setting as it was written.
#[derive(Debug, Clone)]
pub struct Setting {
    /// Where.
    pub place: Source,
    /// `section.key`.
    pub key: String,
    pub value: Value,
}

/// The options of `verge run` or `verge-cloud run` that carry settings.
#[derive(Debug)]
pub struct CommandLine<'a> {
    /// `--config`.
    pub file: Option<&'a Path>,
    /// Every `--set`.
    pub set: &'a [String],
    /// Options with one value: the option, the key it sets, and the value if it was given.
    pub texts: &'a [(&'static str, &'a str, &'a Option<String>)],
    /// Options that repeat: the option, the key it sets, and the values.
    pub lists: &'a [(&'static str, &'a str, &'a [String])],
}

/// Collects settings, in order of precedence.
#[derive(Debug, Default)]
pub struct Loader {
    settings: Vec<Setting>,
}

impl Loader {
    /// A loader of defaults only.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A loader with every source that a `run` command has: file, environment, `--set`, options.
    ///
    /// # Errors
    /// The file cannot be read or is not TOML, or a `--set` has no `=`.
    pub fn of_command(
        command: &CommandLine<'_>,
        env: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let mut loader = Self::new();
        if let Some(file) = command.file {
            loader.file(file)?;
        }
        loader.env(env);
        for text in command.set {
            loader.set(text)?;
        }
        for (option, key, text) in command.texts {
            if let Some(text) = text {
                loader.flag(option, key, text.as_str());
            }
        }
        for (option, key, items) in command.lists {
            if !items.is_empty() {
                loader.flag(option, key, items.to_vec());
            }
        }
        Ok(loader)
    }

    /// Adds the settings of a file.
    ///
    /// # Errors
    /// The file cannot be read or is not TOML.
    pub fn file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let failed = |source| ConfigError::Read { path: path.to_owned(), source };
        let text = read_text(path).map_err(failed)?;
        let table: toml::Table = toml::from_str(&text).map_err(|error: toml::de::Error| {
            let before = error.span().map_or(0, |span| span.start).min(text.len());
            ConfigError::Syntax {
                path: path.to_owned(),
                line: 1 + text.as_bytes()[..before].iter().filter(|byte| **byte == b'\n').count(),
                detail: error.message().replace('\n', " "),
            }
        })?;
        for (section, value) in table {
            let place = || Source::File(path.to_owned());
            // `[listeners]` in place of `[[listeners]]` is a list of one entry.
            let is_entry = kind(&section) == Some(Kind::Tables)
                && value.as_table().is_some_and(|keys| !keys.is_empty());
            if let Some(keys) = value.as_table().filter(|_| !is_entry) {
                for (key, value) in keys {
                    let (key, value) = (format!("{section}.{key}"), json(value.clone()));
                    self.settings.push(Setting { place: place(), key, value });
                }
            } else {
                self.settings.push(Setting { place: place(), key: section, value: json(value) });
            }
        }
        Ok(())
    }

    /// Adds settings from environment variables `VERGE__SECTION__KEY`.
    pub fn env(&mut self, variables: impl Iterator<Item = (String, String)>) {
        let mut found: Vec<_> = variables
            .filter_map(|(name, value)| {
                let key = name.strip_prefix(ENV_PREFIX)?.to_lowercase().replace("__", ".");
                Some(Setting { place: Source::Env(name), key, value: Value::String(value) })
            })
            .collect();
        // The environment has no order; errors and precedence should.
        found.sort_by(|a, b| a.key.cmp(&b.key));
        self.settings.extend(found);
    }

    /// Adds a `--set section.key=VALUE`.
    ///
    /// # Errors
    /// There is no `=`.
    pub fn set(&mut self, text: &str) -> Result<(), ConfigError> {
        let Some((key, value)) = text.split_once('=') else {
            return Err(ConfigError::Set { text: text.to_owned() });
        };
        let value = Value::String(value.to_owned());
        self.settings.push(Setting { place: Source::Set, key: key.trim().to_owned(), value });
        Ok(())
    }

    /// Adds what a command-line option says.
    pub fn flag(&mut self, option: &'static str, key: &str, value: impl Into<Value>) {
        let place = Source::Flag(option);
        self.settings.push(Setting { place, key: key.to_owned(), value: value.into() });
    }

    /// Adds a value of the node's enrolment, which every other source overrides.
    pub fn enrolled(&mut self, key: &str, text: &str) {
        self.settings
            .insert(0, Setting { place: ENROLMENT, key: key.to_owned(), value: text.into() });
    }

    /// Adds a value from the mesh. It overrides the file, but not the environment or the command line.
    pub fn replicated(&mut self, key: &str, text: &str) {
        let is_below = |it: &&Setting| {
            matches!(it.place, Source::File(_)) || [ENROLMENT, MESH].contains(&it.place)
        };
        let at = self.settings.iter().take_while(is_below).count();
        self.settings.insert(at, Setting { place: MESH, key: key.to_owned(), value: text.into() });
    }

    /// The configuration.
    ///
    /// # Errors
    /// The first setting that names no key, or whose value does not fit, or sections that do not
    /// go together.
    pub fn resolve(&self, default_role: Role) -> Result<Config, ConfigError> {
        let probe = profile::defaults(default_role, profile::default_node_id()).tree();
        let mut settings = Vec::with_capacity(self.settings.len());
        for setting in self.settings.iter().filter(|setting| !REMOVED.contains(&&*setting.key)) {
            settings.push(checked(setting.clone(), &probe)?);
        }
        // Values are merged over the profile of the role that was settled on.
        let role = last(&settings, "node.role").unwrap_or(default_role);
        let id: Option<NodeId> = last(&settings, "node.id");
        let mut defaults = profile::defaults(role, id.unwrap_or_else(profile::default_node_id));
        profile::fit(&mut defaults, last(&settings, "node.memory_bytes_max").unwrap_or(0));
        let mut merged = defaults.tree();
        let mut origins = BTreeMap::new();
        for Setting { place, key, value } in settings {
            *at_mut(&mut merged, &key) = value;
            origins.insert(key, place);
        }
        serde_json::from_value(merged)
            .map(|config| Config { origins, ..config })
            .map_err(|error| ConfigError::Conflict(format!("configuration: {error}")))
    }
}

/// The last value given to `key`.
fn last<T: serde::de::DeserializeOwned>(settings: &[Setting], key: &str) -> Option<T> {
    let setting = settings.iter().rev().find(|setting| setting.key == key)?;
    serde_json::from_value(setting.value.clone()).ok()
}

/// The text of a file in UTF-8 or UTF-16.
fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(CONFIG_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > CONFIG_FILE_BYTES_MAX {
        let limit = CONFIG_FILE_BYTES_MAX >> 20;
        return Err(io::Error::other(format!("the file is too large: the limit is {limit} MiB")));
    }
    let text = verge_model::text::decode(&bytes).map_err(io::Error::other)?;
    Ok(text.into_owned())
}

/// The setting with its value in the form that its key reads, if the key exists and the value fits.
fn checked(setting: Setting, defaults: &Value) -> Result<Setting, ConfigError> {
    let Setting { place, key, value } = setting;
    let Some(kind) = at(defaults, &key).and(kind(&key)) else {
        return Err(unknown(place, key, keys(defaults)));
    };
    let written = display(&key, &value);
    let is_list = matches!(kind, Kind::List(_) | Kind::Tables);
    let value = match value.as_str() {
        Some(text) if is_list && place_is_text(&place) => list_of_text(text, kind),
        Some(_) | None => value,
    };
    if kind == Kind::Tables {
        let value = tables::checked(&place, &key, value)?;
        return Ok(Setting { place, key, value });
    }
    let alone = |value: Value| {
        let mut probe = defaults.clone();
        *at_mut(&mut probe, &key) = value;
        serde_json::from_value::<Config>(probe).map(drop)
    };
    let value = typed::normalise(&key, kind, value);
    if let Err(error) = alone(value.clone()) {
        let detail = typed::complaint(kind, &value, &error, |other| alone(other).is_ok());
        return Err(ConfigError::Value { place, key, value: written, detail });
    }
    Ok(Setting { place, key, value })
}

fn place_is_text(place: &Source) -> bool {
    match place {
        Source::Env(_) | Source::Set => true,
        Source::File(_) | Source::Flag(_) => [ENROLMENT, MESH].contains(place),
    }
}

/// The value of `key` that `text` stands for in `--set` and in the mesh's configuration.
#[must_use]
pub fn value_of_text(key: &str, text: &str) -> Value {
    match kind(key) {
        Some(kind @ (Kind::List(_) | Kind::Tables)) => list_of_text(text, kind),
        _ => text.into(),
    }
}

/// A list from the environment or `--set`: TOML, or items separated by commas.
fn list_of_text(text: &str, kind: Kind) -> Value {
    let first = text.trim_start().chars().next();
    let is_toml = first == Some('[') || (first == Some('{') && kind == Kind::Tables);
    let table = is_toml.then(|| format!("list = {text}"));
    let parsed = table.and_then(|table| toml::from_str::<toml::Table>(&table).ok());
    match parsed.and_then(|mut table| table.remove("list")) {
        Some(list) => json(list),
        None if text.is_empty() => Value::Array(Vec::new()),
        // `typed` splits these lists, after it removes the quotes that an env file leaves on.
        None if matches!(kind, Kind::List(item) if *item != Kind::Text) => Value::from(text),
        None => text.split(',').map(|item| Value::from(item.trim())).collect(),
    }
}

pub(crate) fn unknown(place: Source, key: String, known: Vec<String>) -> ConfigError {
    let nearest = known.into_iter().min_by_key(|candidate| unlikeness(&key, candidate));
    ConfigError::UnknownKey { place, key, nearest: nearest.unwrap_or_default() }
}

/// How unlike two keys are. Sections count double: the right section with a strange key says more
/// than a short key of a strange section. Not so for the very key in another section.
fn unlikeness(a: &str, b: &str) -> usize {
    match (a.split_once('.'), b.split_once('.')) {
        (Some((a_section, a)), Some((b_section, b))) if a == b => distance(a_section, b_section),
        (Some((a_section, a)), Some((b_section, b))) => {
            2 * distance(a_section, b_section) + distance(a, b)
        }
        (Some(_) | None, _) => 2 * distance(a, b),
    }
}

/// Every key, as it is written after `--set`.
pub(crate) fn keys(tree: &Value) -> Vec<String> {
    let mut out = Vec::new();
    for (name, value) in tree.as_object().into_iter().flatten() {
        match value.as_object() {
            Some(fields) => out.extend(fields.keys().map(|key| format!("{name}.{key}"))),
            None => out.push(name.clone()),
        }
    }
    out
}

pub(crate) fn at<'a>(tree: &'a Value, key: &str) -> Option<&'a Value> {
    let found = match key.split_once('.') {
        Some((section, field)) => tree.get(section)?.as_object()?.get(field),
        None => tree.get(key),
    };
    found.filter(|value| !value.is_object())
}

pub(crate) fn at_mut<'a>(tree: &'a mut Value, key: &str) -> &'a mut Value {
    match key.split_once('.') {
        Some((section, field)) => &mut tree[section][field],
        None => &mut tree[key],
    }
}

/// How a value is quoted in errors and explanations.
pub(crate) fn display(key: &str, value: &Value) -> String {
    let mut value = value.clone();
    crate::secrets::conceal(key, &mut value);
    if value.is_null() { "not set".to_owned() } else { value.to_string() }
}

fn json(value: toml::Value) -> Value {
    match value {
        toml::Value::String(text) => Value::String(text),
        toml::Value::Integer(number) => Value::from(number),
        toml::Value::Float(number) if number.is_finite() => Value::from(number),
        // JSON would turn `inf` and `nan` into null, which means "not set".
        toml::Value::Float(number) => Value::String(number.to_string()),
        toml::Value::Boolean(flag) => Value::Bool(flag),
        toml::Value::Datetime(stamp) => Value::String(stamp.to_string()),
        toml::Value::Array(items) => items.into_iter().map(json).collect(),
        toml::Value::Table(fields) => Value::Object(
            fields.into_iter().map(|(key, value)| (key, json(value))).collect::<Map<_, _>>(),
        ),
    }
}

/// Levenshtein's distance of two keys.
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let replaced = diagonal + usize::from(x != *y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests;
