-- Precedes each query. State is on the heap, which is Flink's fastest backend.
SET 'parallelism.default' = '1';
SET 'restart-strategy.type' = 'none';
SET 'rest.bind-address' = '127.0.0.1';
SET 'jobmanager.bind-host' = '127.0.0.1';
SET 'taskmanager.bind-host' = '127.0.0.1';
SET 'taskmanager.memory.managed.size' = '512m';
SET 'state.backend.type' = 'hashmap';
SET 'execution.checkpointing.mode' = 'EXACTLY_ONCE';
SET 'execution.checkpointing.interval' = '1s';
SET 'execution.checkpointing.dir' = 'file://$checkpoints';
SET 'pipeline.object-reuse' = 'true';
SET 'table.local-time-zone' = 'UTC';

CREATE TABLE persons (
  id BIGINT, name STRING, email STRING, card STRING, city STRING, state STRING, `at` BIGINT, extra STRING,
  ts AS TO_TIMESTAMP_LTZ(`at`, 3), WATERMARK FOR ts AS ts - INTERVAL '4' SECOND
) WITH ('topic' = 'persons', $source);

CREATE TABLE auctions (
  id BIGINT, item STRING, description STRING, initial_bid BIGINT, reserve BIGINT, `at` BIGINT, expires BIGINT,
  seller BIGINT, category BIGINT, extra STRING,
  ts AS TO_TIMESTAMP_LTZ(`at`, 3), WATERMARK FOR ts AS ts - INTERVAL '4' SECOND
) WITH ('topic' = 'auctions', $source);

CREATE TABLE bids (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `at` BIGINT, extra STRING,
  ts AS TO_TIMESTAMP_LTZ(`at`, 3), WATERMARK FOR ts AS ts - INTERVAL '4' SECOND
) WITH ('topic' = 'bids', $source);
