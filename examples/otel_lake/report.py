"""Counts the table's log records by severity and message."""

import os
from pathlib import Path

from pyiceberg.catalog import load_catalog

data = Path(__file__).parent / os.environ.get("PLATFORM_DATA", "data")
store = {
    "s3.endpoint": os.environ["S3_URL"],
    "s3.region": os.environ.get("AWS_REGION", "us-east-1"),
    "s3.access-key-id": os.environ["AWS_ACCESS_KEY_ID"],
    "s3.secret-access-key": os.environ["AWS_SECRET_ACCESS_KEY"],
}
with load_catalog("iceberg", uri=f"sqlite:///{data}/catalog.db", **store) as catalog:
    logs = catalog.load_table("lake.logs").scan(selected_fields=("severity", "message")).to_arrow()
counts = logs.group_by(["severity", "message"]).aggregate([([], "count_all")])
for row in counts.sort_by("severity").to_pylist():
    print(row["count_all"], row["severity"], row["message"])
