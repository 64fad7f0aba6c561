//! Takes dead letters from the API to the task of their sink or source.

pub(crate) mod journal;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use crate::dead_letters::Letter;

/// No more letters of one request are tried after this time.
pub(crate) const REPLAY_TIME: Duration = Duration::from_secs(15);

/// The letters that were delivered, and why another was not.
pub(crate) type Replayed = (Vec<Letter>, Option<String>);

/// Letters to deliver. A task that stands by drops the request.
pub(crate) type Request = (Vec<Letter>, oneshot::Sender<Replayed>);

/// The tasks, by `sink:NAME` or `source:NAME`.
#[derive(Default)]
pub(crate) struct Replayers(BTreeMap<String, mpsc::Sender<Request>>);

#[derive(Debug, thiserror::Error)]
#[error("this process does not write to {0}; ask the one that holds its lease")]
pub(crate) struct NotHere(String);

impl Replayers {
    pub(crate) fn add(&mut self, destination: String) -> mpsc::Receiver<Request> {
        let (sender, requests) = mpsc::channel(1);
        self.0.insert(destination, sender);
        requests
    }

    pub(crate) async fn replay(&self, to: &str, letters: Vec<Letter>) -> Result<Replayed, NotHere> {
        let (answer, replayed) = oneshot::channel();
        if let Some(task) = self.0.get(to) {
            // A task that is gone drops `answer`.
            let _ = task.send((letters, answer)).await;
        } else {
            drop(answer);
        }
        replayed.await.map_err(|_| NotHere(to.to_owned()))
    }
}
