//! The crate `mysql` alone: prepared upserts of rows that are sorted by key, as writers must to avoid deadlocks. Neither side uses TLS.

use super::{BareClient, Outcome, Row};
use mysql::prelude::Queryable;
use mysql::{Conn, Value};

/// The number of rows in a statement, as in the sink.
const STATEMENT_ROWS: usize = 512;

pub(super) struct Bare {
    url: url::Url,
    database: String,
    conn: Conn,
}

impl Bare {
    pub(super) fn open(url: &str, database: String) -> Outcome<Self> {
        let mut conn = Conn::new(mysql::OptsBuilder::from_opts(mysql::Opts::from_url(url)?).prefer_socket(false))?;
        conn.query_drop(format!("CREATE DATABASE {database}"))?;
        conn.select_db(&database)?;
        conn.query_drop("CREATE TABLE t (id bigint PRIMARY KEY, name varchar(40), amount double)")?;
        let mut url = url::Url::parse(url)?;
        url.set_path(&database);
        url.query_pairs_mut().append_pair("ssl-mode", "DISABLED");
        Ok(Bare { url, database, conn })
    }
}

impl BareClient for Bare {
    fn options(&self) -> Vec<(&'static str, String)> {
        vec![("connector", "mysql".into()), ("url", self.url.to_string()), ("table-name", "t".into())]
    }

    fn write(&mut self, rows: &[Row]) -> Outcome<()> {
        let mut rows: Vec<&Row> = rows.iter().collect();
        rows.sort_unstable_by_key(|row| row.id);
        self.conn.query_drop("START TRANSACTION")?;
        for rows in rows.chunks(STATEMENT_ROWS) {
            let upsert = format!(
                "INSERT INTO t VALUES {} ON DUPLICATE KEY UPDATE name = VALUES(name), amount = VALUES(amount)",
                vec!["(?,?,?)"; rows.len()].join(",")
            );
            let values = rows.iter().flat_map(|row| [row.id.into(), row.name.as_str().into(), row.amount.into()]);
            self.conn.exec_drop(upsert, values.collect::<Vec<Value>>())?;
        }
        Ok(self.conn.query_drop("COMMIT")?)
    }

    fn clear(&mut self, _: &[Row]) -> Outcome<Option<usize>> {
        let count = self.conn.query_first("SELECT count(*) FROM t")?;
        self.conn.query_drop("TRUNCATE t")?;
        Ok(count)
    }
}

impl Drop for Bare {
    fn drop(&mut self) {
        let _ = self.conn.query_drop(format!("DROP DATABASE {}", self.database));
    }
}
