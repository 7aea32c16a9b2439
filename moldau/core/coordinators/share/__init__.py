"""The delivery state of share groups (KIP-932): in a partition's leader, and in the share coordinator. Pure."""
