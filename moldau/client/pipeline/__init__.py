"""Describes a cluster's pipeline as a graph of connectors, topics, stream programs, projections and groups.

A "part" is any node of the graph other than a topic.

    model         the graph as values
    reports       what workers, programs and projections report about themselves over HTTP
    last_report   the report that a failed process leaves in a file
    parts         polls these reports
    read_lag      the lag of a read_committed consumer
    rates         rates from counters
    discovery     recognizes programs and internal topics in a cluster's groups and topics
    builder       builds the graph from all of these, without I/O
    progress      finds a part's waiting inputs and rejected records
    health        derives whether a part is blocked, degraded or idle, without I/O
    health_file   passes the health from `moldau up` to its console
    monitor       `PipelineMonitor.sample()`, the entry point

A program or projection exits when it stops on a bad record, so it cannot report the error over HTTP. To show the error,
a supervisor must:

- create an empty directory, and set `MOLDAU_STATUS_DIR` to it for all programs, projections and the console;
- pass that directory to `PipelineMonitor` as `status_dir`;
- restart each process on the same `--http` port.

The node then stays FAILED, with the error and the record, until a restarted process gets past that record.
"""
