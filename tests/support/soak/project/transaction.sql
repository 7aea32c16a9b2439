-- This is pgbench's usual transaction on fewer accounts. It also notes its time, from which delays are measured.
\set aid random(1, 30)
\set tid random(1, 10)
\set delta random(1, 100)
BEGIN;
UPDATE pgbench_accounts SET abalance = abalance + :delta WHERE aid = :aid;
UPDATE pgbench_tellers SET tbalance = tbalance + :delta WHERE tid = :tid;
UPDATE pgbench_branches SET bbalance = bbalance + :delta, at_ms = extract(epoch FROM now()) * 1000;
INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (:tid, 1, :aid, :delta, now());
END;
