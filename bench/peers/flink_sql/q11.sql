CREATE TABLE results (bidder BIGINT, window_start TIMESTAMP(3), window_end TIMESTAMP(3), n BIGINT) WITH ($sink);

INSERT INTO results
SELECT bidder, window_start, window_end, COUNT(*)
FROM TABLE(SESSION(TABLE bids PARTITION BY bidder, DESCRIPTOR(ts), INTERVAL '10' SECOND))
GROUP BY bidder, window_start, window_end;
