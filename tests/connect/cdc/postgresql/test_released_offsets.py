"""The offsets that earlier releases stored for PostgreSQL are decoded, without a database.

Each release's connector wrote its samples while it captured the table `public.t`. For 0.4 (02a73a0ec), that was
`(id int PRIMARY KEY, code text, total numeric, feeling mood, secret text)`, with `secret` excluded. Its replica
identity had become an index of `code`, and it was updated again right after it had been read for that reason.
"""

import json
from pathlib import Path
from unittest import mock

from moldau.connect.cdc.events import Column, TableEvents
from moldau.connect.cdc.incremental import IncrementalSnapshot
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.changes import ChangeDecoder
from moldau.connect.cdc.postgresql.connections import Connections
from moldau.connect.cdc.postgresql.migrations.layouts import Layout
from moldau.connect.cdc.postgresql.migrations.table_state import ColumnState, Shape, Storage, TableState
from moldau.connect.cdc.postgresql.migrations.table_watch import TableWatch
from moldau.connect.cdc.postgresql.offset_check import Evidence, History
from moldau.connect.cdc.postgresql.position import Cursor, PendingTable, StreamPlace, from_position
from moldau.connect.cdc.postgresql.source import PostgresSource
from moldau.connect.cdc.postgresql.takeover import take_over
from moldau.connect.cdc.postgresql.timelines import ServerLog, Timeline
from moldau.connect.cdc.schemas import INT32

SAMPLES = json.loads(Path(__file__).with_name("released_offsets.json").read_text())
OFFSET = SAMPLES["02a73a0ec"]
TABLE = TableId("public", "t")
COLUMNS = ["id", "code", "total", "feeling", "secret"]


def connector(settings=None):
    required = {"database.hostname": "h", "database.user": "u", "database.dbname": "d", "topic.prefix": "db"}
    return PostgresSource("test", required | (settings or {}))


def test_a_snapshot_of_0_3_continues_after_its_last_key():
    """Release 0.3 (bfc23334) had read the first row of its initial snapshot."""
    place, pending = from_position(SAMPLES["bfc23334 in a snapshot"])
    assert place == StreamPlace(22033752, change_lsn=22033752, time_us=1798675981761519)
    assert pending == [PendingTable(TABLE, is_new=True, cursor=Cursor(["id"], [23], False, ["1"]))]


def test_a_transaction_of_0_3_continues_after_its_last_change():
    """Release 0.3 (bfc23334) had streamed the first change of a transaction."""
    place = StreamPlace(22033864, commit=22035784, changes=1, change_lsn=22033864, xid=729, time_us=1798675981784941)
    assert from_position(SAMPLES["bfc23334 in a transaction"]) == (place, [])


def test_the_offset_of_0_4_names_its_server_and_its_last_transaction():
    """Release 0.4 wrote them in `moldau_log`."""
    place, _ = from_position(OFFSET)
    other_server = ServerLog("1", end=0, is_standby=False, timelines=[])
    assert History(None, None, connector())._stored_evidence(place, OFFSET, other_server) == Evidence(
        system="7725254496078914034",
        publication="dbz_publication",
        since=22049432,
        offset=22050928,
        timeline=Timeline(1, 0),
        last=(22050880, 735, 1798675978689187),
    )


def test_the_offset_of_0_4_has_the_state_and_the_layout_of_its_table():
    """Release 0.4 wrote them in `moldau_table_states`."""
    watch = TableWatch(None, connector(), OFFSET)
    numbered = list(enumerate(COLUMNS, 1))
    types = [23, 25, 1700, 16386, 25]
    columns = [ColumnState(number, name, types[number - 1], name != "secret") for number, name in numbered]
    assert watch._entries[TABLE].state == TableState(
        oid=16391,
        shape=Shape(width=5, columns=columns, unsent=[], key=[1]),
        storage={16391: Storage(file=16391, links="")},
        memberships=["729"],
        labels={16388: 725, 16390: 725},
    )
    assert watch._entries[TABLE].layout == Layout(16391, numbered, key=[1], kinds={"total": "fraction"})
    assert watch.position["moldau_table_horizon"] == 730


def test_the_table_that_waits_in_the_offset_of_0_4_is_due():
    """Release 0.4 wrote it in `moldau_hidden_keys`."""
    context = mock.Mock(settings=connector(), **{"connection.info.server_version": 150000})
    decoder = ChangeDecoder(context, from_position(OFFSET)[0], OFFSET, mock.Mock())
    assert decoder.hidden_keys.take_due() == [TABLE]


def test_the_sessions_of_0_4_are_recognized():
    """Release 0.4 wrote `moldau_owner`, and derived this name of its sessions from it."""
    connections = mock.Mock(Connections, **{"open.return_value.execute.return_value.rowcount": 0})
    assert take_over(connections, connector(), OFFSET)[1] == {"moldau_owner": "91451a06aab64ed7"}
    assert connections.application_name == "moldau test 5ed73bdd4f4f"


def test_a_column_that_the_offset_of_0_4_excluded_causes_a_read():
    """Release 0.4 wrote its exclusion of `secret` in `moldau_column_lists`."""

    def is_read_with(excluded):
        source = connector({"column.exclude.list": f"public.t.{excluded}"})
        events = TableEvents(source, TABLE, [Column(name, INT32) for name in COLUMNS if name != excluded], [], INT32)
        snapshot = IncrementalSnapshot(source, mock.Mock(**{"describe.return_value": (events, {})}), OFFSET)
        snapshot.read_added_columns([TABLE])
        return snapshot.is_queued(TABLE)

    assert not is_read_with("secret")
    assert is_read_with("code")
