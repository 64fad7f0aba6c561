//! Redis streams, exactly once: one script adds the entries and moves the progress.

use async_trait::async_trait;
use redis::aio::MultiplexedConnection;
use verge_config::dataflow::SinkSection;
use verge_connect::redis::Connector;
use verge_rules::Template;

use crate::sink::{Columns, Failure, PROGRESS, Progress, Row, Sink, cell};

/// Most fields of an entry: Lua's stack takes about 8,000 arguments.
const FIELDS_MAX: usize = 1_000;

/// Its keys are the progress and each row's stream. Its arguments are the number of logs, each
/// log with its old and new progress, and then each row's number of words and those words.
///
/// A script is not rolled back, so it checks everything before its first entry, and first writes the old
/// progress, to prove the permission. Without logs it only checks.
const SCRIPT: &str = r"
local logs = tonumber(ARGV[1])
for at = 2, logs * 3 + 1, 3 do
  if (redis.call('HGET', KEYS[1], ARGV[at]) or '0') ~= ARGV[at + 1] then return 'overtaken' end
end
for row = 2, #KEYS do
  local kind = redis.call('TYPE', KEYS[row]).ok
  if KEYS[row] == KEYS[1] or (kind ~= 'stream' and kind ~= 'none') then return 'no stream' end
end
if logs == 0 then return 'done' end
redis.call('HSET', KEYS[1], ARGV[2], ARGV[3])
local at = logs * 3 + 2
for row = 2, #KEYS do
  local words = tonumber(ARGV[at])
  redis.call('XADD', KEYS[row], '*', unpack(ARGV, at + 1, at + words))
  at = at + words + 1
end
for at = 2, logs * 3 + 1, 3 do redis.call('HSET', KEYS[1], ARGV[at], ARGV[at + 2]) end
return 'done'";

struct Redis {
    connector: Connector,
    stream: Template,
    columns: Columns,
    connection: Option<MultiplexedConnection>,
}

/// Prepares the sink of an entry of `[[sinks]]`, without connecting.
pub fn open(section: &SinkSection, password: Option<&str>) -> Result<Box<dyn Sink>, String> {
    let connector = Connector::new(section.server(password)).map_err(|it| it.to_string())?;
    Ok(Box::new(Redis {
        connector,
        stream: Template::parse(section.topic.as_deref().unwrap_or_default())?,
        columns: Columns::of(section)?,
        connection: None,
    }))
}

impl Redis {
    async fn run<T: redis::FromRedisValue>(&mut self, command: &redis::Cmd) -> Result<T, Failure> {
        let failed = |error: redis::RedisError| Failure::Unavailable(error.to_string());
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connector.connect().await.map_err(failed)?,
        };
        let answer = command.query_async(self.connection.insert(connection)).await;
        answer.map_err(|it| {
            if it.code().is_some() {
                Failure::Refused(it.to_string())
            } else {
                Failure::Broken(it.to_string())
            }
        })
    }
}

#[async_trait]
impl Sink for Redis {
    async fn check(&mut self) -> Result<(), Failure> {
        self.run::<()>(&redis::cmd("PING")).await?;
        // An account need not be allowed to ask.
        let info: String = self.run(&redis::cmd("INFO")).await.unwrap_or_default();
        let unfit = [("role:slave", "a replica"), ("cluster_enabled:1", "part of a Redis Cluster")];
        match unfit.iter().find(|(line, _)| info.lines().any(|it| it == *line)) {
            Some((_, what)) => Err(Failure::Unavailable(format!("the server is {what}"))),
            None => Ok(()),
        }
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.write(rows, &[]).await
    }

    async fn progress(&mut self, log: &str) -> Result<Option<u64>, Failure> {
        let last: Option<u64> = self.run(redis::cmd("HGET").arg(PROGRESS).arg(log)).await?;
        Ok(Some(last.unwrap_or(0)))
    }

    async fn write(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure> {
        let mut command = redis::cmd("EVAL");
        command.arg(SCRIPT).arg(1 + rows.len()).arg(PROGRESS);
        for row in rows {
            command.arg(&self.stream.render(&row.value()?).map_err(Failure::Rejected)?[..]);
        }
        command.arg(progress.len());
        for Progress { log, after, last } in progress {
            command.arg(log).arg(after).arg(last);
        }
        for row in rows {
            let values = self.columns.values(row)?;
            let fields: Vec<_> =
                values.iter().filter_map(|(name, it)| Some((name, cell(it)?))).collect();
            if !(1..=FIELDS_MAX).contains(&fields.len()) {
                return Err(Failure::Rejected(format!("an entry has 1 to {FIELDS_MAX} fields")));
            }
            command.arg(2 * fields.len());
            for (name, value) in fields {
                command.arg(name).arg(&value[..]);
            }
        }
        match self.run::<String>(&command).await?.as_str() {
            "done" => Ok(()),
            "no stream" => {
                Err(Failure::Rejected("the key holds another type than a stream".to_owned()))
            }
            _ => Err(Failure::overtaken()),
        }
    }

    fn disconnect(&mut self) {
        self.connection = None;
    }
}
