"""The cost of an authorization decision with thousands of ACLs: `python -m bench.acl`."""

from __future__ import annotations

import sys
import time

from moldau.security.acl import AclBinding, AclOperation, AclPermissionType, AclResourceType, Authorizer, PatternType

ENTRIES = 5_000
QUESTIONS = 100_000
CACHED_BUDGET_US = 1.0


def main() -> int:
    acls = [
        AclBinding(
            AclResourceType.TOPIC,
            name=f"t{n}",
            pattern=PatternType(3 + n % 2),
            principal=f"User:u{n % 50}",
            host="*",
            operation=AclOperation.READ,
            permission=AclPermissionType.ALLOW,
        )
        for n in range(ENTRIES)
    ]
    authorizer = Authorizer(acls)
    names = [f"t{n}.of.some.length" for n in range(1000)]

    def ask() -> float:
        before = time.process_time()
        for n in range(QUESTIONS):
            authorizer.allows("User:u7", "10.0.0.1", 3, 2, names[n % 1000])
        return (time.process_time() - before) / QUESTIONS * 1e6

    before = time.process_time()
    for name in names:
        authorizer.explain("User:u7", "10.0.0.1", 3, 2, name)
    fresh = (time.process_time() - before) / len(names) * 1e6
    cached = min(ask() for _ in range(5))
    print(f"{ENTRIES} entries: a new decision {fresh:.2f} us, a remembered one {cached:.3f} us of CPU")
    return 0 if cached <= CACHED_BUDGET_US else 1


if __name__ == "__main__":
    sys.exit(main())
