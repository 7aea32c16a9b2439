"""ACLs, SCRAM credentials, delegation tokens and client quotas as the metadata stores them."""
