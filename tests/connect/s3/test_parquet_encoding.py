"""A Parquet column gets a dictionary unless its values are distinct."""

import io

import pyarrow.parquet as pq
import pytest

from moldau.connect.s3.parquet import Parquet
from moldau.connect.s3.settings import S3Settings
from tests.support.apps.s3_memory import SETTINGS

pytestmark = pytest.mark.slow


def test_only_a_column_of_distinct_values_has_no_dictionary() -> None:
    rows = [{"id": n, "host": f"web-{n % 7}", "pod": {"labels": ["a"]}, "none": None} for n in range(1000)]
    parquet = Parquet(S3Settings("lake", SETTINGS | {"format.class": "ParquetFormat"}))
    chunk = parquet.chunk(rows, None)
    file = pq.ParquetFile(io.BytesIO(parquet.file(chunk.shape, [chunk.content])))
    assert file.read(use_threads=False).to_pylist() == rows
    assert [file.metadata.row_group(0).column(index).has_dictionary_page for index in range(3)] == [False, True, True]
    assert len(chunk.content) > 1000 * (8 + len("web-0"))
