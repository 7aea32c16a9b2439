CREATE TABLE results (window_start TIMESTAMP(3), auction BIGINT, n BIGINT) WITH ($sink);

INSERT INTO results
WITH counts AS (
  SELECT window_start, window_end, auction, COUNT(*) AS n
  FROM TABLE(HOP(TABLE bids, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
  GROUP BY window_start, window_end, auction
), hottest AS (
  SELECT window_start, window_end, MAX(n) AS n FROM counts GROUP BY window_start, window_end
)
SELECT c.window_start, c.auction, c.n
FROM counts c JOIN hottest h ON c.window_start = h.window_start AND c.window_end = h.window_end AND c.n >= h.n;
