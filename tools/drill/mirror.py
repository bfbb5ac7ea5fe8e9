"""An application's schema with its migrations, and a mirror of it into another schema."""

from system import DrillError, run

NAME = "mirror"

SCHEMA = """DROP SCHEMA IF EXISTS app, copies CASCADE;
CREATE SCHEMA app;
CREATE TABLE accounts (id int PRIMARY KEY, visits int NOT NULL, name varchar(10), joined date);
INSERT INTO accounts SELECT n, 0, 'n' || n, date '2026-01-01' + n FROM generate_series(1, 1000) AS n"""

# These statements work before and after every migration.
WRITES = """UPDATE accounts SET visits = visits + 1 WHERE random() < 0.02;
DELETE FROM accounts WHERE id = (SELECT min(id) FROM accounts);
INSERT INTO accounts (id, visits) SELECT max(id) + 1, 0 FROM accounts"""

MIGRATIONS = [
    "ALTER TABLE accounts ADD plan text DEFAULT 'free'; CREATE TABLE plans (name text PRIMARY KEY); INSERT INTO plans VALUES ('free')",
    "ALTER TABLE accounts ALTER name TYPE varchar(100), ALTER id TYPE bigint; UPDATE accounts SET name = name || ' the elder'",
    "ALTER TABLE accounts RENAME name TO title; ALTER TABLE plans RENAME TO tariffs; INSERT INTO tariffs VALUES ('paid')",
    "ALTER TABLE accounts DROP plan, ALTER joined TYPE timestamp USING joined + time '17:45'",
]

COLUMNS = "SELECT table_name, string_agg(column_name, ', ') FROM information_schema.columns WHERE table_schema = 'app' GROUP BY 1"


class Mirror:
    def __init__(self, url: str) -> None:
        self.url = url
        self.execute(SCHEMA)

    def definition(self) -> str:
        database = f"'connector' = 'postgres', 'url' = '{self.url}'"
        return f"""SET 'checkpoint_interval' = '2 s';
CREATE MIRROR app FROM ({database}, 'table-name' = 'app.*') INTO ({database}, 'table-name' = 'copies.{{table}}');
"""

    def execute(self, statements: str) -> str:
        return run("psql", self.url, "-XqAt", "--command", f"SET search_path TO app; {statements}")

    def write(self) -> None:
        self.execute(WRITES)

    def is_copied(self) -> bool:
        """Compares the tables with psql, so that the verdict does not depend on Highwater's own comparison."""
        for line in self.execute(COLUMNS).splitlines():
            table, columns = line.split("|")
            try:
                source, copy = (self.execute(f"SELECT {columns} FROM {schema}.{table} ORDER BY {columns}") for schema in ("app", "copies"))
            except DrillError:
                # The copy lacks the table or a column so far.
                return False
            if source != copy:
                return False
        return True
