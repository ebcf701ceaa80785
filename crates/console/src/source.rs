//! Where the console gets its data.

use doctor::Evidence;

/// The cluster, with the caller's credentials.
#[allow(async_fn_in_trait)] // the console runs on one thread
pub trait Source: 'static {
    /// A quick examination takes one scrape, which is enough for everything but findings.
    async fn examine(&self, is_quick: bool) -> Evidence;
    /// A client of any member that responds.
    async fn client(&self) -> Result<client::Client, String>;
}
