//! Keeps a source from publishing for partitions that may have another owner.
//!
//! librdkafka tells of a lost assignment when it is polled, and only once its own threads have run. A process
//! that was paused would send its open records before that, behind the later ones of its successor.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use rdkafka::ClientConfig;
use rdkafka::consumer::Consumer as _;
use verge_runtime::clock::instant;

use super::consumer::Consumer;

/// Kafka's default, for a group whose brokers decide.
const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) struct Assignment {
    /// A longer pause may have ended the session.
    pause_max: Duration,
    awake_at: Instant,
}

impl Assignment {
    pub(super) fn new(client: &ClientConfig) -> Self {
        let session = client.get("session.timeout.ms").and_then(|it| it.parse().ok());
        Self {
            pause_max: session.map_or(SESSION_TIMEOUT, Duration::from_millis) / 2,
            awake_at: instant(),
        }
    }

    /// Does the work, unless the assignment is in doubt whenever it would go on.
    pub(super) async fn guard<T>(
        &mut self,
        consumer: &Consumer,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let (mut work, mut beats) =
            (pin!(work), tokio::time::interval((self.pause_max / 4).max(Duration::from_millis(1))));
        poll_fn(|cx| {
            while beats.poll_tick(cx).is_ready() {}
            let now = instant();
            if now.duration_since(self.awake_at) > self.pause_max || consumer.assignment_lost() {
                return Poll::Ready(None);
            }
            self.awake_at = now;
            work.as_mut().poll(cx).map(Some)
        })
        .await
    }
}
