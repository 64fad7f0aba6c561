//! `verge check`: every setting with its value, where it came from, and what it means.

use std::fmt::Write;

use serde_json::Value;

use super::keys::{self, KEYS, Kind};
use super::load::{self};
use super::sections::Config;

impl Config {
    /// The whole configuration as text: valid TOML, with a comment on each line.
    #[must_use]
    pub fn explain(&self) -> String {
        let tree = self.shown_tree();
        let mut out = summary(self);
        let mut open = String::new();
        // The keys of a list's entries are not in the tree.
        let top_level = KEYS.iter().filter(|key| load::at(&tree, &key.name).is_some());
        let (lists, values): (Vec<_>, Vec<_>) = top_level.partition(|key| key.kind == Kind::Tables);
        let width = 46;
        for declared in values {
            let (key, section, name) = (&declared.name, declared.parent(), declared.short_name());
            if section != open {
                section.clone_into(&mut open);
                let _ = writeln!(out, "\n[{section}]");
            }
            let value = load::at(&tree, key).cloned().unwrap_or_default();
            let line = match value.is_null() {
                true => format!("# {name} is not set"),
                false => format!("{name} = {value}"),
            };
            let place = self.origins.get(key).map(|place| format!(" (from {place})"));
            let _ = writeln!(
                out,
                "{line:width$} # {}{}",
                declared.explanation(),
                place.unwrap_or_default()
            );
        }
        for list in lists {
            let key = &list.name;
            for item in load::at(&tree, key).and_then(|list| list.as_array()).into_iter().flatten()
            {
                let _ = writeln!(out, "\n[[{key}]] # {}", list.explanation());
                for (name, value) in item.as_object().into_iter().flatten() {
                    let entry_type = item["type"].as_str().unwrap_or_default();
                    let applies = |field: &&keys::Key| {
                        !value.is_null()
                            && field.applies_to(entry_type)
                            && (key != "sinks" || super::dataflow::applies(entry_type, name))
                    };
                    let Some(field) = keys::find(&format!("{key}.{name}")).filter(applies) else {
                        continue;
                    };
                    let line = format!("{name} = {}", toml_of(name, value));
                    let _ = writeln!(out, "{line:width$} # {}", field.explanation());
                }
            }
        }
        out
    }

    fn shown_tree(&self) -> Value {
        let mut tree = self.tree();
        crate::secrets::conceal("", &mut tree);
        tree
    }

    /// Comment lines for the keys whose values are not those of the role's profile.
    #[must_use]
    pub fn explain_differences(&self) -> String {
        let defaults = crate::Loader::new().resolve(self.node.role);
        let (tree, mut out) = (self.shown_tree(), String::new());
        let mut keys = defaults.map(|it| it.differences(self)).unwrap_or_default();
        keys.retain(|key| self.origins.contains_key(key));
        for key in keys {
            let value = match load::at(&tree, &key) {
                Some(Value::Array(all)) if crate::keys::kind(&key) == Some(Kind::Tables) => {
                    format!("[[{key}]]: {} below", all.len())
                }
                value => format!("{key} = {}", value.unwrap_or(&Value::Null)),
            };
            let place = self.origins[&key].to_string().replace(char::is_control, " ");
            let _ = writeln!(out, "#   {value} (from {place})");
        }
        match out.is_empty() {
            true => "# Nothing differs from the defaults.\n#\n".to_owned(),
            false => format!("# What differs from the defaults:\n{out}#\n"),
        }
    }
}

fn toml_of(field: &str, value: &Value) -> String {
    if let (Some(items), "actions") = (value.as_array(), field) {
        return format!(
            "[{}]",
            items.iter().map(|it| toml_of(field, it)).collect::<Vec<_>>().join(", ")
        );
    }
    let Some(table) = value.as_object() else { return value.to_string() };
    let entry =
        |(name, text): (&String, &Value)| format!("{} = {text}", Value::from(name.as_str()));
    format!("{{ {} }}", table.iter().map(entry).collect::<Vec<_>>().join(", "))
}

/// Comment lines that summarise the node.
fn summary(config: &Config) -> String {
    let mut out = String::new();
    let node = &config.node;
    let _ = writeln!(out, "# Node {} of region {}, role {}.", node.id, node.region, node.role);
    for listener in &config.listeners {
        let promise = listener.promise.unwrap_or(config.storage.promise).0;
        let _ = writeln!(
            out,
            "# Clients connect at {}; the durability level is {promise}.",
            listener.url.0
        );
    }
    let mesh = match (config.mesh.listen.written(), config.mesh.seeds()) {
        (None, 0) => "# No mesh: mesh.listen and mesh.join are not set.".to_owned(),
        (Some(listen), 0) => format!("# Other nodes join at {listen}."),
        (Some(listen), seeds) => format!("# Mesh address {listen}; joins through {seeds} seed(s)."),
        (None, seeds) => format!("# Joins through {seeds} seed(s), from an ephemeral port."),
    };
    let _ = writeln!(out, "{mesh}");
    if !config.uplink.select.is_empty() {
        let _ = writeln!(out, "# Sent to the cloud tier: {}.", config.uplink.select.join(", "));
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use verge_model::Role;

    use crate::Loader;

    #[test]
    fn an_explanation_is_a_configuration_again() {
        let named = json!({"names": ["a.example", "*.b.example"], "cert": "a.pem", "key": "a.key"});
        let listener = json!({"url": "ws://127.0.0.1:80", "proxy_protocol": true,
            "proxy_trusted": ["10.0.0.0/8", "::1"], "connecting_max": 7, "connecting_per_address_max": 3, "connect_rate_max": 50});
        let mut loader = Loader::new();
        loader.set("node.id=rsu-1").unwrap();
        loader.set("node.position=48.1,11.5").unwrap();
        loader.set("uplink.select=a/#,b/+").unwrap();
        loader.flag("test", "tls.certificates", vec![named]);
        loader.flag("test", "listeners", vec![listener]);
        let loaded = loader.resolve(Role::Regional).unwrap();
        let text = loaded.explain();
        let line = text.lines().find(|line| line.starts_with("connect_rate_max = 50 ")).unwrap();
        assert!(line.contains("# maximum CONNECTs per second"), "{line}");
        assert!(text.contains("\"rsu-1\"") && text.contains("(from --set)"), "{text}");

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let mut again = Loader::new();
        again.file(file.path()).unwrap();
        assert_eq!(again.resolve(Role::Rsu).unwrap().tree(), loaded.tree());
    }
}
