//! The schemas, validations and local destinations of a node's configuration.

use std::sync::Arc;

use verge_broker_core::sql::Validation;
use verge_mqtt_proto::TopicFilter;
use verge_rules::{Destination, Rule, RuleSet, RuleSpec, Schemas};

use crate::config::Config;
use crate::config::dataflow::ValidationSection;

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
            let path = &section.descriptor_file;
            let bytes = match std::fs::metadata(path) {
                Ok(about) if about.len() > DESCRIPTOR_BYTES_MAX => {
                    Err(format!("more than {DESCRIPTOR_BYTES_MAX} bytes"))
                }
                Ok(_) | Err(_) => std::fs::read(path).map_err(|error| error.to_string()),
            };
            let added = bytes.and_then(|bytes| schemas.add_protobuf(&section.name, &bytes));
            added
                .map_err(|cause| format!("schemas[{index}].descriptor_file = {path:?}: {cause}"))?;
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

    /// The schemas.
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

    pub(super) fn validations(&self) -> Arc<[Validation]> {
        Arc::clone(&self.validations)
    }

    pub(crate) fn has_destinations(&self, rule: &Rule) -> Result<(), String> {
        let missing =
            rule.destinations().find(|it| !it.is_sink() && !self.destinations.contains(it));
        missing.map_or(Ok(()), |it| Err(format!("actions: {it} is not configured at this node")))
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
