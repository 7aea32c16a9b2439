"""An unchanged script keeps its internal topics, state layouts and fingerprints, so an upgrade finds its state.

The translation names the steps and fields, so even a harmless change to it could make every view ask for a rebuild.
"""

from pathlib import Path

import msgspec
import pytest

from moldau.streams import App
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.editing.manifest import Manifest
from tests.streams.editing.test_renames import as_released

SAMPLE = Path(__file__).with_name("manifest_1.json")
SCRIPT = """
CREATE TABLE bids (item TEXT, price BIGINT, placed TIMESTAMPTZ) WITH (timestamp = 'placed');
CREATE TABLE items (id TEXT PRIMARY KEY, seller TEXT);

CREATE MATERIALIZED VIEW busiest AS
SELECT item, window_start, count(*) AS n FROM tumble(bids, placed, INTERVAL '1 minute') GROUP BY ALL
QUALIFY rank() OVER (PARTITION BY window_start ORDER BY n DESC) = 1;

CREATE MATERIALIZED VIEW totals AS
SELECT upper(seller) AS seller, sum(price * 2) AS total FROM bids LEFT JOIN items ON item = id GROUP BY 1;

CREATE MATERIALIZED VIEW names AS
SELECT unnest([id, seller]) AS name FROM items UNION ALL SELECT item FROM bids WHERE item NOT IN (SELECT id FROM items);

CREATE MATERIALIZED VIEW sold AS
SELECT seller, price FROM bids ASOF JOIN items ON item = id AND placed >= items._timestamp;
"""


def manifest():
    app = App("shop")
    app.sql(SCRIPT)
    app.plan().use_view_form(is_direct=False)
    return as_released(ProgramEditor(app.plan()).manifest)


@pytest.mark.essential
def test_a_script_has_the_manifest_of_the_first_release_with_sql():
    assert manifest() == msgspec.json.decode(SAMPLE.read_bytes(), type=Manifest)
