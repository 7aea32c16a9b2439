"""Builds a random chain of programs, edits, shares and deletions in a cluster with the tenants red and blue."""

import time
from collections import defaultdict
from contextlib import closing

import msgspec
from confluent_kafka import Producer

from moldau.client.admin.acls import create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.tenants import share_topic
from moldau.client.pipeline.parts import PartAddress
from moldau.client.views.captured_tables import ColumnRename, TableDeclaration
from moldau.security.acl import AclBinding, AclOperation, AclPermissionType, AclResourceType, PatternType
from moldau.streams.editing.decision import OnEdit
from moldau.streams.runtime.edits.edit_guard import EditPolicy
from moldau.streams.runtime.queries.interactive_queries import http_routes, stream_metrics
from moldau.streams.runtime.status import ProgramStatus
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.rest_server import RestServer
from moldau.worker.shutdown import ShutdownFlag
from tests.serialization.masks.generated import programs
from tests.serialization.masks.generated.programs import CAPTURED, PEOPLE
from tests.serialization.masks.generated.steps import LOOKUP

ANALYST = "analyst"  # this user may read only the last topic


class Chain:
    """A chain whose last topic is `topic` in `tenant`. `stack` closes the HTTP listeners of its programs."""

    def __init__(self, rng, mark, site, stack, directory):
        self._rng = rng
        self._site = site
        self._stack = stack
        self._directory = directory
        self.tenant = "red"
        self.shape = programs.PEOPLE_SHAPE
        self.shapes = {}  # the model of each output that still exists, by its full name
        self.listeners = defaultdict(list)  # by tenant
        self.tables = defaultdict(list)  # the pairs of a program and a table, by tenant
        records = programs.input_records(mark, int(time.time() * 1000))
        for tenant in "red", "blue":
            self._fill(tenant, LOOKUP, records[LOOKUP], {"cleanup.policy": "compact"})
        self.topic = rng.choice([PEOPLE, PEOPLE, CAPTURED])
        self.rules = f'[[mask]]\ntopics = ["{LOOKUP}", "{rng.choice(["", "red."])}{PEOPLE}"]\nvalue = ["email"]\n'
        if self.topic == PEOPLE:
            self._fill("red", PEOPLE, records[PEOPLE], {})
        else:
            self._capture(mark)
        if rng.random() < 0.5:
            share_topic(site.root, "red", self.topic, "blue", "shared_source")
        for number in range(rng.randrange(2, 4)):
            self._add_program(f"p{number}")
            if rng.random() < 0.4:
                self._share()
        self._add_analyst()
        print(self.rules)

    def _admin(self, tenant):
        return Admin(self._site.connection(f"{tenant}/admin"))

    def _fill(self, tenant, topic, records, configs):
        self._admin(tenant).create_topic(topic, 1, 1, configs)
        settings = self._site.connection(f"{tenant}/admin").settings
        producer = Producer({"bootstrap.servers": self._site.bootstrap, **settings})
        for key, value, time_ms, headers in records:
            producer.produce(topic, value, key, timestamp=time_ms, headers=list(headers))
        assert producer.flush(30) == 0

    def _capture(self, mark):
        """Write what a capture connector writes for a table whose masked column is renamed."""
        key = self._rng.choice(["id", "contact"])
        columns = dict.fromkeys(("id", "contact", "city"), "VARCHAR")
        rename = ColumnRename("email", "contact", programs.RENAMED_MS, "1")
        table = TableDeclaration("shop", "public", "people", columns, (key,), renames=(rename,))
        configs = {"moldau.view": msgspec.json.encode(table).decode()}
        self._fill("red", CAPTURED, programs.change_events(mark, key), configs)
        self.rules += f'[[mask]]\ntopics = ["{CAPTURED}"]\nvalue = ["{self._rng.choice(rename[:2])}"]\n'

    def _add_program(self, name):
        rng = self._rng
        admin = self._admin(self.tenant)
        if self.topic != CAPTURED and rng.random() < 0.3:
            versions = programs.edited_programs(rng, name, self.topic, self.shape)
        else:
            versions = [programs.random_program(rng, name, self.topic, self.shape)]
        for topic in versions[0].topics:
            admin.create_topic(topic, 1, 1, {})
        on_edit = rng.choice([OnEdit.KEEP_STATE, OnEdit.REBUILD])
        for program in versions:
            worker = self._run(program, OnEdit.STOP if program is versions[0] else on_edit)
        self._serve(worker)
        if f"{self.tenant}.{self.topic}" in self.shapes and rng.random() < 0.4:
            print(f"{self.topic} is deleted")
            admin.delete_topic(self.topic)
            del self.shapes[f"{self.tenant}.{self.topic}"]
        self.topic, self.shape = program.output, program.shape
        self.shapes[f"{self.tenant}.{self.topic}"] = self.shape

    def _run(self, program, mode):
        connection = self._site.connection(f"{self.tenant}/admin").with_settings({"state.dir": str(self._directory)})
        worker = StreamWorker(program.app.plan(), connection, ShutdownFlag(), once=True, edits=EditPolicy(mode))
        worker.run()
        return worker

    def _serve(self, worker):
        """Serve the tables and errors of a program that has processed its input."""
        status = ProgramStatus(worker, None)
        routes = http_routes(lambda: worker.engine, stream_metrics(lambda: worker.engine, worker.plan.app))
        server = self._stack.enter_context(closing(RestServer("127.0.0.1", 0, [*routes, status.route()])))
        server.start()
        self.listeners[self.tenant].append(PartAddress("", f"http://{server.address}"))
        self.tables[self.tenant].append((worker.plan.app, [table.name for table in status.report().tables]))

    def _share(self):
        reader = "blue" if self.tenant == "red" else "red"
        print(f"{self.tenant} shares {self.topic}")
        share_topic(self._site.root, self.tenant, self.topic, reader, f"shared_{self.topic}")
        self.tenant, self.topic = reader, f"shared_{self.topic}"

    def _add_analyst(self):
        self._site.add_user(f"{self.tenant}/{ANALYST}")
        topic = AclResourceType.TOPIC, self.topic, PatternType.LITERAL
        acl = AclBinding(*topic, f"User:{ANALYST}", "*", AclOperation.READ, AclPermissionType.ALLOW)
        create_acls(self._site.connection(f"{self.tenant}/admin"), [acl])
