//! reqwest alone: a `POST` of JSON with an idempotency key for each row, eight at once.

use super::{BareClient, Outcome, Row};
use futures_util::future::try_join_all;
use highwater_core::tasks::local_runtime;

pub(super) struct Bare {
    url: reqwest::Url,
    name: String,
    client: reqwest::Client,
    runtime: tokio::runtime::Runtime,
}

impl Bare {
    pub(super) fn open(url: &str, name: String) -> Outcome<Self> {
        Ok(Bare { url: url.parse()?, name, client: reqwest::Client::builder().build()?, runtime: local_runtime()? })
    }

    async fn post(&self, rows: &[Row]) -> Outcome<()> {
        for row in rows {
            let request = self.client.post(self.url.clone()).header("content-type", "application/json");
            let request = request.header("idempotency-key", format!("{}-{}", self.name, row.id));
            request.body(serde_json::to_vec(row)?).send().await?.error_for_status()?.bytes().await?;
        }
        Ok(())
    }
}

impl BareClient for Bare {
    fn options(&self) -> Vec<(&'static str, String)> {
        vec![("connector", "http".into()), ("url", self.url.to_string()), ("format", "json".into())]
    }

    fn write(&mut self, rows: &[Row]) -> Outcome<()> {
        self.runtime.block_on(try_join_all(rows.chunks(rows.len().div_ceil(8)).map(|rows| self.post(rows)))).map(drop)
    }

    fn clear(&mut self, _: &[Row]) -> Outcome<Option<usize>> {
        Ok(None)
    }
}
