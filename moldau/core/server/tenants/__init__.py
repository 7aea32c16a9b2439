"""A tenant's clients see a cluster with the tenant's own names and cluster id.

They can use records, transactions, topics, all types of groups, users, ACLs, quotas and delegation tokens as usual.
They can list brokers, features, and the sizes of their own partitions. Moldau's programs work with their default names
in several tenants at once. With a login `TENANT/USER`, a stream program's directory is `PROGRAM@TENANT`, and a Connect
worker has its own connectors file.

Requests about the real cluster fail with `CLUSTER_AUTHORIZATION_FAILED`. A tenant cannot:

- elect leaders, reassign partitions, move them between log directories, or fetch as a replica;
- abort a hanging transaction, or send requests to a share coordinator;
- change broker settings or features;
- see the quorum, free disk space, or internal topics such as `__consumer_offsets`.

Another tenant's topic id or fetch session id gets the same error as an id that does not exist. Producer ids come from
one sequence for the whole cluster, so a tenant sees gaps in its own.

Implementation:
Virtual clusters: maps the names in a tenant's requests to stored names, and back in the responses.
"""
