//! Parses a statement.
//!
//! ```text
//! SELECT fields FROM topics [WHERE cond] [GROUP BY [expr, …] window [WITH (options)] [HAVING cond]]
//! FOREACH fields [DO fields] [INCASE cond] FROM topics [WHERE cond]
//! ```

mod doubts;
mod expr;
mod lexer;
mod tokens;
mod window;

use bytes::Bytes;
use verge_mqtt_proto::TopicFilter;

use self::lexer::Lexeme;
use self::tokens::{Tokens, at};
use crate::Result;
use crate::ast::{Aggregates, Each, Expr, Field, Path, Statement, Step};
use crate::event::Event;
use crate::schema::Schemas;
use crate::window::CLOSING_FIELDS;

/// No message has a topic that begins so.
const SUBSCRIPTION_PREFIXES: [&str; 7] =
    ["$queue/", "$exclusive/", "$local/", "$region/", "$geo/", "$near/", "$every/"];

/// Longest statement.
const SQL_BYTES_MAX: usize = 32 * 1024;

const MESSAGE_FIELDS: &str = "event id clientid username realm topic qos payload flags pub_props peerhost \
    peername client_attrs publish_received_at timestamp node metadata signature";

struct Parser<'a> {
    tokens: Tokens,
    schemas: &'a Schemas,
    depth: usize,
    payload_keys: Option<Vec<Bytes>>,
    /// `Some` where aggregates are allowed.
    aggregates: Option<Aggregates>,
    /// Names that have their values only when a window closes.
    closing_names: Vec<Bytes>,
    /// Whether the present field uses one of them, or an aggregate.
    is_closing: bool,
    /// The names of the present list of fields, and whether each is a part of the input.
    names: Vec<(Bytes, bool)>,
    /// The names in double quotes that something is compared with.
    quoted: Vec<String>,
    /// The first names of all paths.
    roots: Vec<String>,
    /// The work that calls with constants may still take.
    budget: usize,
    doubts: Vec<String>,
}

pub(crate) fn statement(sql: &str, schemas: &Schemas) -> Result<Statement> {
    if sql.len() > SQL_BYTES_MAX {
        return Err(format!("the statement has more than {SQL_BYTES_MAX} bytes"));
    }
    let tokens = Tokens::of(sql.trim_start_matches('\u{feff}'))?;
    let mut ahead = (0..).take_while(|count| *tokens.peek_nth(*count) != Lexeme::End);
    let has_window = ahead.any(|it| tokens.is_nth(it, "GROUP") && tokens.is_nth(it + 1, "BY"));
    Parser {
        tokens,
        schemas,
        depth: 0,
        payload_keys: Some(Vec::new()),
        aggregates: has_window.then(Vec::new),
        closing_names: CLOSING_FIELDS.map(Bytes::from).to_vec(),
        is_closing: false,
        names: Vec::new(),
        quoted: Vec::new(),
        roots: Vec::new(),
        budget: crate::eval::WORK_MAX,
        doubts: Vec::new(),
    }
    .statement()
}

impl Parser<'_> {
    fn statement(mut self) -> Result<Statement> {
        let (mut statement, mut closing) = (Statement::default(), Vec::new());
        if self.tokens.take(&["SELECT"]) {
            for (field, is_closing) in self.fields()? {
                if is_closing { &mut closing } else { &mut statement.fields }.push(field);
            }
            statement.partial = self.take_partial();
        } else if self.tokens.take(&["FOREACH"]) {
            self.aggregates = None;
            self.foreach(&mut statement)?;
        } else {
            return self.tokens.expected("SELECT or FOREACH");
        }
        let aggregates = self.aggregates.take();
        self.tokens.expect("FROM")?;
        statement.filters = self.list(Self::filter)?;
        statement.condition = self.condition(&statement, aggregates.is_some())?;
        if let Some(aggregates) = aggregates {
            statement.window = Some(self.window(aggregates, (&statement.fields, closing))?);
        }
        self.tokens.take(&[";"]);
        if *self.tokens.peek() != Lexeme::End {
            return self.tokens.expected("the end of the statement");
        }
        let doubts = self.take_doubts(&statement);
        Ok(Statement { payload_keys: self.payload_keys, doubts, ..statement })
    }

    fn foreach(&mut self, statement: &mut Statement) -> Result<()> {
        let mut last = (None, false);
        statement.fields = self.list(|this| {
            let (field, has_alias) = this.field()?;
            let Field::One(_, path) = &field else { return Ok(field) };
            last = (Some(path.root.clone()), has_alias);
            Ok(field)
        })?;
        let (Some(Field::One(..)), (Some(name), has_alias)) = (statement.fields.last(), last)
        else {
            return self.tokens.expected("an array as the last field");
        };
        statement.partial = self.take_partial();
        let fields = if self.tokens.take(&["DO"]) { self.fields()? } else { Vec::new() };
        statement.each = Some(Each {
            item: if has_alias { name } else { "item".into() },
            fields: fields.into_iter().map(|(field, _)| field).collect(),
            partial: self.take_partial(),
            condition: self.clause("INCASE")?,
        });
        Ok(())
    }

    /// Fields, and for each whether it is computed when a window closes.
    fn fields(&mut self) -> Result<Vec<(Field, bool)>> {
        self.list(|this| {
            this.is_closing = false;
            let (field, _) = this.field()?;
            let is_closing = this.is_closing && this.aggregates.is_some();
            if let (Field::One(_, path), true) = (&field, is_closing) {
                this.closing_names.push(path.root.clone());
            }
            Ok((field, is_closing))
        })
    }

    /// A field, and whether it has an alias.
    fn field(&mut self) -> Result<(Field, bool)> {
        if self.tokens.take(&["*"]) {
            return Ok((Field::All, false));
        }
        let start = self.tokens.location();
        let expr = self.expr()?;
        let has_as = self.tokens.take(&["AS"]);
        let mut alias = self.tokens.take_name();
        if let (None, Lexeme::Text(name)) = (&alias, self.tokens.peek()) {
            alias = Some(name.clone());
            self.tokens.advance();
        }
        let has_alias = alias.is_some();
        let mut path = match (alias, &expr) {
            (Some(name), _) => Path { root: name.into(), steps: self.steps()? },
            (None, _) if has_as => return self.tokens.expected("a name"),
            (None, Expr::Path(path)) => path.clone(),
            (None, Expr::Literal(value)) => Path::named(value.text()),
            (None, _) => Path::named(format!("_v_{}_{}", start.line, start.column)),
        };
        path.steps.retain(|step| !matches!(step, Step::Slice(..)));
        self.names.push((
            path.root.clone(),
            !has_alias && matches!(&expr, Expr::Path(it) if !it.steps.is_empty()),
        ));
        Ok((Field::One(expr, path), has_alias))
    }

    /// Ends a list of fields. Returns the names that only parts of the input have gone to.
    fn take_partial(&mut self) -> Vec<Bytes> {
        let (parts, others): (Vec<_>, Vec<_>) =
            self.names.drain(..).partition(|(_, is_part)| *is_part);
        let parts = parts.into_iter().map(|(name, _)| name);
        parts.filter(|name| others.iter().all(|(other, _)| other != name)).collect()
    }

    /// WHERE sees each input, so a name that only a closing window has would be undefined there.
    fn condition(&mut self, statement: &Statement, has_window: bool) -> Result<Option<Expr>> {
        let (start, all) = (self.tokens.location(), self.closing_names.clone());
        let is_early = |name: &Bytes| {
            MESSAGE_FIELDS.split(' ').any(|it| it == name)
                || statement
                    .fields
                    .iter()
                    .any(|it| matches!(it, Field::One(_, path) if path.root == name))
        };
        self.closing_names.retain(|name| !is_early(name));
        self.is_closing = false;
        let condition = self.clause("WHERE")?;
        self.closing_names = all;
        // Events have further fields.
        if has_window && self.is_closing && !statement.filters.iter().any(|it| Event::is_topic(it))
        {
            return Err(at(start, "WHERE cannot read the result of a window: use HAVING"));
        }
        Ok(condition)
    }

    fn filter(&mut self) -> Result<String> {
        let (Lexeme::Name(filter) | Lexeme::Text(filter)) = self.tokens.peek().clone() else {
            return self.tokens.expected("a topic filter in quotes");
        };
        let refuse = |cause: &str| Err(at(self.tokens.location(), &format!("{filter:?}: {cause}")));
        let bridge = filter.strip_prefix(crate::query::BRIDGES);
        let is_other_source = (filter.starts_with("$bridges/") || filter.starts_with("$sources/"))
            && bridge.is_none_or(|name| crate::action::check_name(name).is_err());
        match TopicFilter::parse(&filter) {
            Err(error) => return refuse(&error.to_string()),
            Ok(parsed) if parsed.share().is_some() => return refuse("a rule is in no group"),
            Ok(_) if SUBSCRIPTION_PREFIXES.iter().any(|prefix| filter.starts_with(prefix)) => {
                return refuse("that prefix is only for subscriptions");
            }
            Ok(_)
                if Event::is_topic(&filter) && crate::Event::matching(&filter).next().is_none() =>
            {
                return refuse("no such event");
            }
            Ok(_) if is_other_source => return refuse("expected $bridges/mqtt:NAME"),
            Ok(_) => self.tokens.advance(),
        }
        Ok(filter)
    }

    fn clause(&mut self, keyword: &str) -> Result<Option<Expr>> {
        self.tokens.take(&[keyword]).then(|| self.expr()).transpose()
    }

    /// One item or more, separated by commas.
    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.tokens.take(&[","]) {
            items.push(item(self)?);
        }
        Ok(items)
    }
}
