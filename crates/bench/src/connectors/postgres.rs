//! tokio-postgres alone: upserts of arrays that are sorted by key, as writers must to avoid deadlocks. Neither side uses TLS.

use super::{BareClient, Outcome, Row};
use highwater_core::tasks::local_runtime;

pub(super) struct Bare {
    url: url::Url,
    schema: String,
    client: tokio_postgres::Client,
    upsert: tokio_postgres::Statement,
    runtime: tokio::runtime::Runtime,
}

impl Bare {
    pub(super) fn open(url: &str, schema: String) -> Outcome<Self> {
        let (runtime, mut url) = (local_runtime()?, url::Url::parse(url)?);
        url.query_pairs_mut().append_pair("sslmode", "disable");
        let (client, connection) = runtime.block_on(tokio_postgres::connect(url.as_str(), tokio_postgres::NoTls))?;
        runtime.spawn(connection);
        let create = format!("CREATE SCHEMA {schema} CREATE TABLE t (id int8 PRIMARY KEY, name text, amount float8)");
        runtime.block_on(client.batch_execute(&create))?;
        let upsert = runtime.block_on(client.prepare(&format!(
            "INSERT INTO {schema}.t SELECT * FROM unnest($1::int8[], $2::text[], $3::float8[]) \
             ON CONFLICT (id) DO UPDATE SET name = excluded.name, amount = excluded.amount"
        )))?;
        Ok(Bare { url, schema, client, upsert, runtime })
    }
}

impl BareClient for Bare {
    fn options(&self) -> Vec<(&'static str, String)> {
        vec![
            ("connector", "postgres".into()),
            ("url", self.url.to_string()),
            ("table-name", format!("{}.t", self.schema)),
        ]
    }

    fn write(&mut self, rows: &[Row]) -> Outcome<()> {
        let mut rows: Vec<(i64, &str, f64)> = rows.iter().map(|row| (row.id, row.name.as_str(), row.amount)).collect();
        rows.sort_unstable_by_key(|row| row.0);
        let (ids, names, amounts): (Vec<_>, Vec<_>, Vec<_>) = rows.into_iter().collect();
        self.runtime.block_on(self.client.execute(&self.upsert, &[&ids, &names, &amounts]))?;
        Ok(())
    }

    fn clear(&mut self, _: &[Row]) -> Outcome<Option<usize>> {
        let count =
            self.runtime.block_on(self.client.query_one(&format!("SELECT count(*) FROM {}.t", self.schema), &[]))?;
        self.runtime.block_on(self.client.batch_execute(&format!("TRUNCATE {}.t", self.schema)))?;
        Ok(Some(count.get::<_, i64>(0).try_into()?))
    }
}

impl Drop for Bare {
    fn drop(&mut self) {
        let _ = self.runtime.block_on(self.client.batch_execute(&format!("DROP SCHEMA {} CASCADE", self.schema)));
    }
}
