"""Ready sources and sinks. Each needs the extra of its name, as in `pip install highwater-sql[mqtt]`."""

import logging

# These clients log each failed request, some with its traceback and its URL. The engine reports the failure already.
for client in ("clickhouse_connect", "elastic_transport", "opensearch", "urllib3"):
    logging.getLogger(client).setLevel(logging.ERROR)
