"""Ready sources and sinks. Each needs the extra of its name, as in `pip install highwater-sql[mqtt]`."""
