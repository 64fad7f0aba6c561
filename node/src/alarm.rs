//! Reports the panic of a thread to the node.

use tokio::sync::mpsc;

/// Alarms that wait to be heard; one is enough to end the node.
const ALARMS_MAX: usize = 64;

/// Raised when its thread panics: a node without one of its threads must not go on as if it served.
#[derive(Debug, Clone)]
pub(crate) struct Alarm(mpsc::Sender<String>);

impl Drop for Alarm {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let name = std::thread::current().name().unwrap_or("without a name").to_owned();
            // If it is full, the node has heard already.
            let _ = self.0.try_send(name);
        }
    }
}

/// Hears alarms.
#[derive(Debug)]
pub(crate) struct Alarms(mpsc::Receiver<String>);

impl Alarms {
    /// The alarm to give to threads, and who hears it.
    pub(crate) fn new() -> (Alarm, Self) {
        let (sender, receiver) = mpsc::channel(ALARMS_MAX);
        (Alarm(sender), Self(receiver))
    }

    /// The name of a thread that panicked.
    pub(crate) async fn recv(&mut self) -> String {
        match self.0.recv().await {
            Some(name) => name,
            // All threads ended well, which only a drain makes them do.
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread::Builder;

    use super::*;

    #[test]
    fn a_thread_that_panics_is_heard_and_one_that_ends_is_not() {
        let (alarm, mut alarms) = Alarms::new();
        let held = alarm.clone();
        Builder::new().name("fine".into()).spawn(move || drop(held)).unwrap().join().unwrap();
        let broken = Builder::new().name("broken".into());
        let broken = broken.spawn(move || {
            let _alarm = alarm;
            panic!("as asked");
        });
        assert!(broken.unwrap().join().is_err());
        assert_eq!(alarms.0.try_recv(), Ok("broken".to_owned()));
    }
}
