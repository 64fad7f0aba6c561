//! A bounded pool of connections to one server.

use std::pin::Pin;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use verge_config::security::BackendSection;

use super::{Driver, Failure, Reply, Values};

/// Most requests that run or wait for a connection. Further ones fail at once.
const REQUESTS_MAX: usize = 8_192;

type Fetching<'a> = Pin<Box<dyn Future<Output = Result<Reply, Failure>> + Send + 'a>>;

/// A pool of any driver.
pub(super) trait Fetch: Send + Sync {
    fn placeholders(&self) -> Vec<String>;

    /// Sends a request. Dropping the future closes the connection that it was using.
    fn fetch<'a>(&'a self, values: &'a Values) -> Fetching<'a>;
}

pub(super) struct Pool<D: Driver> {
    driver: D,
    requests: Semaphore,
    connections: Semaphore,
    idle: Mutex<Vec<D::Connection>>,
}

impl<D: Driver> Pool<D> {
    pub(super) fn boxed(driver: D, section: &BackendSection) -> Box<dyn Fetch> {
        Box::new(Self {
            driver,
            requests: Semaphore::new(REQUESTS_MAX),
            connections: Semaphore::new(section.pool_size.into()),
            idle: Mutex::default(),
        })
    }

    async fn fetch_on(
        &self,
        mut connection: D::Connection,
        values: &Values,
    ) -> Result<Reply, Failure> {
        let reply = self.driver.fetch(&mut connection, values).await?;
        self.idle.lock().push(connection);
        Ok(reply)
    }
}

impl<D: Driver> Fetch for Pool<D> {
    fn placeholders(&self) -> Vec<String> {
        self.driver.placeholders()
    }

    fn fetch<'a>(&'a self, values: &'a Values) -> Fetching<'a> {
        Box::pin(async move {
            let full = |_| Failure::Fault("too many requests wait".to_owned());
            let _request = self.requests.try_acquire().map_err(full)?;
            let _turn = self.connections.acquire().await;
            // The server may have closed an idle connection, so its outage is not final.
            let idle = self.idle.lock().pop();
            if let Some(connection) = idle {
                match self.fetch_on(connection, values).await {
                    Err(Failure::Outage(_)) => {}
                    answered => return answered,
                }
            }
            self.fetch_on(self.driver.connect().await?, values).await
        })
    }
}
