# Shows the records of a topic as rows, as they come.
#
#   highwater run {file}                     # until Ctrl-C

pipeline:
  name: {name}

# The columns are those of the newest records: leave out what you do not need. Windows need the column of event time, such as
# watermark: { column: at, delay: 5s }.
sources:
  - name: {table}
    connector: kafka
    columns:
{columns}
    options:
      topic: {topic}
      properties.bootstrap.servers: {bootstrap}
      scan.startup.mode: earliest-offset
{options}

sinks:
  - name: shown
    from: {table}
    connector: print
