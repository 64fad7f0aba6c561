//! Starts a task again when it has failed or panicked.

use std::time::Duration;

use tokio::task::JoinSet;

const RESTART_AFTER: Duration = Duration::from_secs(2);

/// Runs the tasks that `start` makes, one after another, until one ends well. `report` gets each failure.
/// Dropping the future ends the task.
pub async fn supervise<F>(mut start: impl FnMut() -> F, report: impl Fn(String))
where
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    let mut task = JoinSet::new();
    loop {
        task.spawn(start());
        let cause = match task.join_next().await {
            Some(Ok(Err(cause))) => cause,
            Some(Err(error)) if error.is_panic() => "its task has panicked; see the log".to_owned(),
            Some(Ok(Ok(())) | Err(_)) | None => return,
        };
        report(cause);
        tokio::time::sleep(RESTART_AFTER).await;
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_task_that_panics_is_reported_and_started_again() {
        let (mut starts, causes) = (0, Mutex::new(Vec::new()));
        let start = || {
            starts += 1;
            async move {
                assert!(starts > 1, "the first start panics");
                Ok(())
            }
        };
        supervise(start, |cause| causes.lock().push(cause)).await;
        assert_eq!(*causes.lock(), ["its task has panicked; see the log"]);
    }
}
