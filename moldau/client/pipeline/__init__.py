"""The pipeline of a cluster as a graph: connectors, topics, stream programs, projections and consumer groups.

    model         the graph as values
    reports       what workers, programs and projections report about themselves over HTTP
    last_report   the report that a failed process leaves in a file
    parts         polls these reports
    read_lag      lag as a read_committed consumer has it
    rates         rates from counters
    discovery     recognizes programs and internal topics in a cluster's groups and topics
    builder       builds the graph from all of these; pure
    progress      the waiting inputs and the rejections of a part
    health        derives from them whether a part is blocked, degraded or idle; pure
    health_file   passes the result from `moldau up` to its console
    monitor       `PipelineMonitor.sample()`, the entry point

A program or projection that stops on a bad record exits, so its URL cannot tell why. A supervisor that restarts it

- creates an empty directory, and sets `MOLDAU_STATUS_DIR` to it for all programs, projections and the console;
- passes it to `PipelineMonitor` as `status_dir`;
- restarts each process on the same `--http` port.

The node is then FAILED, with the error and the record, while the process is down and until a later one gets past it.
"""
