-- This runs after `pgbench -i`. A changelog grows until each account has changed, so only a few are kept.
DELETE FROM pgbench_accounts WHERE aid > 30;
ALTER TABLE pgbench_branches ADD at_ms bigint NOT NULL DEFAULT 0;
ALTER TABLE pgbench_history ADD id serial PRIMARY KEY;

CREATE SCHEMA replica;
CREATE TABLE replica.pgbench_accounts (LIKE pgbench_accounts INCLUDING INDEXES);
CREATE TABLE replica.pgbench_tellers (LIKE pgbench_tellers INCLUDING INDEXES);
CREATE TABLE replica.pgbench_branches (LIKE pgbench_branches INCLUDING INDEXES);
CREATE TABLE replica.pgbench_history (LIKE pgbench_history INCLUDING INDEXES);

CREATE TABLE lines (number bigint, visitor text, at_ms bigint);
CREATE TABLE windows (arrival serial, visitor text, window_start bigint, window_end bigint, lines bigint);
CREATE TABLE receipts (number bigint, at_ms bigint);
CREATE INDEX ON lines (at_ms);
CREATE INDEX ON windows (window_end);
CREATE INDEX ON receipts (at_ms);
