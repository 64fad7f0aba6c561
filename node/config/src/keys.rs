//! Declares configuration keys. A key is one field of a [`section!`], from which its default, the spellings
//! that it accepts, its reload and its row in `verge check` and the manual follow.

mod kinds;

use std::sync::LazyLock;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(crate) use self::kinds::Kind;
use crate::Config;
use crate::security::BackendKind;

/// Declares a section, or the entries of a list of tables.
///
/// ```text
/// section! {
///     QueueSection(profile) {
///         /// its meaning, as the manual prints it
///         name: Type = default => options,
///     }
/// }
/// ```
///
/// Without a default, that of the type applies. The options are methods of [`Key`], such as `reloaded`.
/// A section whose defaults depend on the role takes a [`Profile`](crate::profile::Profile), and has `of` in
/// place of `default`.
macro_rules! section {
    ($(#[$doc:meta])* $name:ident($profile:ident) $fields:tt) => {
        section!(@fields $(#[$doc])* $name $fields);
        impl $name {
            pub(crate) fn of($profile: &$crate::profile::Profile) -> Self {
                section!(@defaults $fields)
            }
        }
    };
    ($(#[$doc:meta])* $name:ident $fields:tt) => {
        section!(@fields $(#[$doc])* #[serde(default)] $name $fields);
        impl Default for $name {
            fn default() -> Self {
                section!(@defaults $fields)
            }
        }
    };
    (@defaults { $(
        $(#[$attribute:meta])* $field:ident: $type:ty $(= $default:expr)?
        $(=> $($option:ident $(($($argument:expr),*))?)+)?,
    )* }) => {
        Self { $($field: section!(@default $($default)?),)* }
    };
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
    (@fields $(#[$doc:meta])* $name:ident { $(
        $(#[doc = $meaning:literal])? $(#[serde $serde:tt])? $field:ident: $type:ty $(= $default:expr)?
        $(=> $($option:ident $(($($argument:expr),*))?)+)?,
    )* }) => {
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        $(#[$doc])*
        pub struct $name {
            $($(#[doc = $meaning])? $(#[serde $serde])? pub $field: $type,)*
        }
        impl $crate::keys::Declared for $name {
            fn declare(section: $crate::keys::Key, all: &mut Vec<$crate::keys::Key>) {
                $(
                    let key = section.field(stringify!($field), concat!($($meaning)?));
                    <$type as $crate::keys::Declared>::declare(key $($(.$option($($($argument),*)?))+)?, all);
                )*
            }
            fn declare_list(list: $crate::keys::Key, all: &mut Vec<$crate::keys::Key>) {
                all.push(list.of_tables::<Self>());
                Self::declare(list, all);
            }
        }
    };
}
pub(crate) use section;

/// Every key, in the order that `verge check` prints. The keys of entries follow their list.
pub(crate) static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let mut all = Vec::new();
    Config::declare(Key::default(), &mut all);
    all.retain(|key| !key.is_absent);
    all
});

/// A type that a key can have.
pub(crate) trait Declared {
    /// Adds the key, or those of its fields.
    fn declare(key: Key, all: &mut Vec<Key>);

    /// The same for a list of such values.
    fn declare_list(key: Key, all: &mut Vec<Key>) {
        Self::declare(key, all);
    }
}

#[derive(Clone, Default)]
pub(crate) struct Key {
    /// With its section, as after `--set`.
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// Whether `kind` is set, so that its type does not decide.
    has_kind: bool,
    /// Without its choices.
    pub(crate) meaning: &'static str,
    pub(crate) is_required: bool,
    pub(crate) is_reloaded: bool,
    /// The types of back ends that it applies to; all if empty.
    types: &'static [BackendKind],
    /// Only the other of the two lists of back ends has it.
    is_absent: bool,
    /// For a list of tables: fills in the defaults of an entry, if its type accepts that.
    pub(crate) complete: Option<fn(Value) -> serde_json::Result<Value>>,
}

/// The options of a declaration.
impl Key {
    /// A reload applies it, and all keys within it.
    pub(crate) fn reloaded(self) -> Self {
        Self { is_reloaded: true, ..self }
    }

    /// It needs a restart, unlike its section.
    pub(crate) fn restart(self) -> Self {
        Self { is_reloaded: false, ..self }
    }

    /// Each entry must set it. Its default only stands in while other keys are checked.
    pub(crate) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    /// It accepts other spellings than its type suggests.
    pub(crate) fn like(self, kind: Kind) -> Self {
        Self { kind, has_kind: true, ..self }
    }

    /// Goes with `#[serde(rename)]`.
    pub(crate) fn named(self, name: &str) -> Self {
        Self { name: format!("{}.{name}", self.parent()), ..self }
    }

    /// Goes with `#[serde(flatten)]`.
    pub(crate) fn flat(self) -> Self {
        Self { name: self.parent().to_owned(), ..self }
    }

    /// Only `[[auth.chain]]` has it.
    pub(crate) fn of_chain(self) -> Self {
        Self { is_absent: self.is_in_sources(), ..self }
    }

    /// Only `[[authz.sources]]` has it.
    pub(crate) fn of_sources(self) -> Self {
        Self { is_absent: !self.is_in_sources(), ..self }
    }

    /// It applies only to these types of back ends.
    pub(crate) fn of_types(self, types: &'static [BackendKind]) -> Self {
        Self { types, ..self }
    }

    /// It has these types and this meaning in `[[authz.sources]]`.
    pub(crate) fn in_sources(self, types: &'static [BackendKind], meaning: &'static str) -> Self {
        if self.is_in_sources() { Self { types, meaning, ..self } } else { self }
    }

    pub(crate) fn like_in_sources(self, kind: Kind) -> Self {
        if self.is_in_sources() { self.like(kind) } else { self }
    }
}

impl Key {
    pub(crate) fn field(&self, name: &str, meaning: &'static str) -> Self {
        let name =
            if self.name.is_empty() { name.to_owned() } else { format!("{}.{name}", self.name) };
        Self {
            name,
            meaning: meaning.trim_start(),
            is_reloaded: self.is_reloaded,
            ..Self::default()
        }
    }

    pub(crate) fn of_tables<T: DeserializeOwned + Serialize>(&self) -> Self {
        let complete = |entry| serde_json::to_value(serde_json::from_value::<T>(entry)?);
        Self { kind: Kind::Tables, complete: Some(complete), ..self.clone() }
    }

    /// Its section, or its list.
    pub(crate) fn parent(&self) -> &str {
        self.name.rsplit_once('.').map_or("", |(parent, _)| parent)
    }

    /// Its name within that.
    pub(crate) fn short_name(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }

    pub(crate) fn applies_to(&self, backend_type: &str) -> bool {
        self.types.is_empty() || self.types.iter().any(|known| known.as_str() == backend_type)
    }

    /// Its meaning, between the types that it applies to and its choices.
    pub(crate) fn explanation(&self) -> String {
        let types = Vec::from_iter(self.types.iter().map(|known| known.as_str()));
        let types = if types.is_empty() { String::new() } else { types.join(", ") + ": " };
        if let Kind::Choice(choices) | Kind::List(&Kind::Choice(choices)) = self.kind {
            return format!("{types}{} ({})", self.meaning, choices.join(", "));
        }
        types + self.meaning
    }

    fn is_in_sources(&self) -> bool {
        self.parent() == "authz.sources"
    }
}

/// Whether a reload applies a change of `key`. Other keys need a restart.
#[must_use]
pub fn is_reloaded(key: &str) -> bool {
    find(key).is_some_and(|key| key.is_reloaded)
}

pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// `None` if there is no such key.
pub(crate) fn kind(name: &str) -> Option<Kind> {
    find(name).map(|key| key.kind)
}

/// The keys of the entries of a list of tables.
pub(crate) fn fields(list: &str) -> impl Iterator<Item = &'static Key> {
    KEYS.iter().filter(move |key| key.parent() == list)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables;

    #[test]
    fn the_keys_of_other_crates_are_all_declared() {
        for list in ["rules", "realms"] {
            let entry = tables::complete(list, tables::sample(list)).unwrap();
            let mut declared = Vec::from_iter(fields(list).map(Key::short_name));
            declared.sort_unstable();
            assert_eq!(Vec::from_iter(entry.as_object().unwrap().keys()), declared);
        }
    }

    #[test]
    fn every_key_has_a_meaning() {
        KEYS.iter().for_each(|key| assert_ne!(key.meaning, "", "{}", key.name));
    }

    #[test]
    fn a_reload_applies_listeners_and_certificates() {
        for key in ["listeners", "listeners.url", "tls.key_passphrase_file", "mesh.key"] {
            assert!(is_reloaded(key), "{key}");
        }
        for key in ["mesh.join", "auth.users_file", "session.qos_max"] {
            assert!(!is_reloaded(key), "{key}");
        }
    }
}
