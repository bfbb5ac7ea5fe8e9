//! redis-rs alone: pipelines of `SET` with JSON, to a single server.

use super::{BareClient, CHUNK_ROWS, Outcome, Row};

pub(super) struct Bare {
    url: String,
    prefix: String,
    connection: redis::Connection,
}

impl Bare {
    pub(super) fn open(url: &str, prefix: String) -> Outcome<Self> {
        Ok(Bare { url: url.to_owned(), prefix, connection: redis::Client::open(url)?.get_connection()? })
    }

    fn key(&self, row: &Row) -> String {
        format!("{}:{}", self.prefix, row.id)
    }
}

impl BareClient for Bare {
    fn options(&self) -> Vec<(&'static str, String)> {
        let key = format!("{}:{{id}}", self.prefix);
        vec![("connector", "redis".into()), ("nodes", self.url.clone()), ("key", key), ("format", "json".into())]
    }

    fn write(&mut self, rows: &[Row]) -> Outcome<()> {
        let mut pipeline = redis::pipe();
        for row in rows {
            pipeline.set(self.key(row), serde_json::to_vec(row)?);
        }
        Ok(pipeline.exec(&mut self.connection)?)
    }

    fn clear(&mut self, rows: &[Row]) -> Outcome<Option<usize>> {
        let mut deleted = 0;
        for rows in rows.chunks(CHUNK_ROWS) {
            let keys: Vec<String> = rows.iter().map(|row| self.key(row)).collect();
            deleted += redis::cmd("DEL").arg(keys).query::<usize>(&mut self.connection)?;
        }
        Ok(Some(deleted))
    }
}
