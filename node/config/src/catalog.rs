//! The schemas, validations and local destinations of a node's configuration.

use std::path::Path;
use std::sync::Arc;

use verge_broker_types::rules::Validation;
use verge_mqtt_proto::TopicFilter;
use verge_rules::{Destination, Rule, RuleSet, RuleSpec, Schemas};
use verge_runtime::files;

use crate::Config;
use crate::dataflow::{SchemaSection, ValidationSection};

/// Largest descriptor set.
const DESCRIPTOR_BYTES_MAX: u64 = 16 << 20;

/// What rules can name at a node.
#[derive(Debug)]
pub struct Catalog {
    schemas: Schemas,
    validations: Arc<[Validation]>,
    /// Webhooks and bridges. Sinks are configured at the cloud tier.
    destinations: Vec<Destination>,
}

impl Catalog {
    /// Reads the schemas.
    ///
    /// # Errors
    /// One line that names the key, the file and the cause.
    pub fn load(config: &Config) -> Result<Self, String> {
        let mut schemas = Schemas::default();
        for (index, section) in config.schemas.iter().enumerate() {
            add(&mut schemas, section).map_err(|cause| format!("schemas[{index}].{cause}"))?;
        }
        let validations = config.validations.iter().enumerate().map(|(index, section)| {
            validation(section, &schemas).map_err(|cause| format!("validations[{index}]: {cause}"))
        });
        let webhooks =
            config.webhooks.iter().map(|it| Destination::new(Destination::WEBHOOK, &it.name));
        let bridges =
            config.bridges.iter().map(|it| Destination::new(Destination::BRIDGE, &it.name));
        Ok(Self {
            validations: validations.collect::<Result<_, _>>()?,
            destinations: webhooks.chain(bridges).collect::<Result<_, _>>()?,
            schemas,
        })
    }

    #[must_use]
    pub fn schemas(&self) -> &Schemas {
        &self.schemas
    }

    /// Checks that the rules of a configuration can run together.
    ///
    /// # Errors
    /// One line that names the rule, its key and the cause.
    pub fn check(&self, specs: &[RuleSpec]) -> Result<(), String> {
        let mut set = RuleSet::default();
        for (index, spec) in specs.iter().enumerate() {
            let rule = Rule::compile(spec.clone(), &self.schemas);
            let added =
                rule.and_then(|rule| self.has_destinations(&rule).and(set.push(rule.into())));
            added
                .map_err(|cause| format!("rules[{index}] ({}): {cause}", spec.id.escape_debug()))?;
        }
        Ok(())
    }

    /// The compiled entries of `[[validations]]`.
    pub fn validations(&self) -> Arc<[Validation]> {
        Arc::clone(&self.validations)
    }

    /// Checks that a rule's webhooks and bridges are configured here.
    pub fn has_destinations(&self, rule: &Rule) -> Result<(), String> {
        let is_known = |name: &&str| {
            Destination::new(Destination::BRIDGE, name)
                .is_ok_and(|it| self.destinations.contains(&it))
        };
        if let Some(name) = rule.query().bridges().find(|name| !is_known(name)) {
            return Err(format!("sql: the bridge {name} is not configured at this node"));
        }
        let missing =
            rule.destinations().find(|it| !it.is_sink() && !self.destinations.contains(it));
        missing.map_or(Ok(()), |it| Err(format!("actions: {it} is not configured at this node")))
    }
}

fn add(schemas: &mut Schemas, section: &SchemaSection) -> Result<(), String> {
    let SchemaSection { name, descriptor_file, json_file, avro_file } = section;
    let text = |key, path| files::read(key, path);
    let (key, path, added) = match (descriptor_file, json_file, avro_file) {
        (Some(path), None, None) => {
            let added = descriptor_set(path).and_then(|bytes| schemas.add_protobuf(name, &bytes));
            ("descriptor_file", path, added)
        }
        (None, Some(path), None) => {
            ("json_file", path, schemas.add_json(name, &text("json_file", path)?))
        }
        (None, None, Some(path)) => {
            ("avro_file", path, schemas.add_avro(name, &text("avro_file", path)?))
        }
        _ => return Err("json_file: give one of it, descriptor_file and avro_file".to_owned()),
    };
    added.map_err(|cause| format!("{key} = {path:?}: {cause}"))
}

fn descriptor_set(path: &Path) -> Result<Vec<u8>, String> {
    match std::fs::metadata(path) {
        Ok(about) if about.len() > DESCRIPTOR_BYTES_MAX => {
            Err(format!("more than {DESCRIPTOR_BYTES_MAX} bytes"))
        }
        Ok(_) | Err(_) => std::fs::read(path).map_err(|error| error.to_string()),
    }
}

fn validation(section: &ValidationSection, schemas: &Schemas) -> Result<Validation, String> {
    Ok(Validation {
        name: section.name.clone(),
        filter: TopicFilter::parse(&section.filter).map_err(|cause| format!("filter: {cause}"))?,
        message_type: schemas.message_type(&section.schema, &section.message_type)?,
        refused: 0.into(),
    })
}
