"""Runs each line of standard input as Spark SQL, and prints a line of JSON for it: {"rows": [[...]]} or {"error": "..."}.

Iceberg tables are called lake.DATABASE.TABLE, and Delta tables delta.`/PATH`. The settings save CPU time on tiny tables.
"""

import json
import os
import sys
import tempfile
import time
from pathlib import Path

from py4j.protocol import Py4JJavaError
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

EXTENSIONS = "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions,io.delta.sql.DeltaSparkSessionExtension"


def start(jars: str, warehouse: Path, scratch: str) -> SparkSession:
    os.environ.update(SPARK_LOCAL_IP="127.0.0.1", SPARK_LOCAL_HOSTNAME="localhost", PYSPARK_PYTHON=sys.executable, TZ="UTC")
    time.tzset()
    settings = {
        "spark.master": "local[1]",
        "spark.driver.memory": "2g",
        "spark.driver.extraClassPath": f"{jars}/*",
        "spark.driver.extraJavaOptions": "-XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=256m -Xms1g",
        "spark.local.dir": scratch,
        "spark.log.level": "ERROR",
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.sql.adaptive.enabled": "false",
        "spark.sql.artifact.isolation.enabled": "false",
        "spark.sql.codegen.wholeStage": "false",
        "spark.sql.codegen.cache.maxEntries": "2000",
        "spark.sql.shuffle.partitions": "1",
        "spark.sql.sources.parallelPartitionDiscovery.parallelism": "1",
        "spark.sql.warehouse.dir": scratch,
        "spark.sql.extensions": EXTENSIONS,
        "spark.sql.catalog.lake": "org.apache.iceberg.spark.SparkCatalog",
        "spark.sql.catalog.lake.type": "hadoop",
        "spark.sql.catalog.lake.warehouse": warehouse.as_uri(),
        "spark.sql.catalog.lake.cache-enabled": "false",
        "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
        "spark.databricks.delta.snapshotPartitions": "1",
        "spark.databricks.delta.retentionDurationCheck.enabled": "false",
    }
    return SparkSession.builder.config(map=settings).getOrCreate()


def main() -> None:
    jars, warehouse = sys.argv[1], Path(sys.argv[2]).resolve()
    # The JVM inherits standard output, and VACUUM prints to it.
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    with tempfile.TemporaryDirectory() as scratch:
        os.chdir(scratch)
        spark = start(jars, warehouse, scratch)
        for line in sys.stdin:
            try:
                answer = json.dumps({"rows": spark.sql(line).collect()}, default=str)
            except (PySparkException, Py4JJavaError) as error:
                answer = json.dumps({"error": str(error)[:1000]})
            print(answer, file=answers, flush=True)
        spark.stop()


if __name__ == "__main__":
    main()
