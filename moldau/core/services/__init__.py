"""The broker's services: share groups, transactions, tiered storage, the balancer and mirrors.

They work on the replicas, the coordinators and the metadata. They know nothing of listeners and client connections.
"""
