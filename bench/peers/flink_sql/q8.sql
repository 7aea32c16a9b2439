CREATE TABLE results (id BIGINT, name STRING, window_start TIMESTAMP(3)) WITH ($sink);

INSERT INTO results
WITH registered AS (
  SELECT window_start, window_end, id, name
  FROM TABLE(TUMBLE(TABLE persons, DESCRIPTOR(ts), INTERVAL '10' SECOND))
  GROUP BY window_start, window_end, id, name
), selling AS (
  SELECT window_start, window_end, seller
  FROM TABLE(TUMBLE(TABLE auctions, DESCRIPTOR(ts), INTERVAL '10' SECOND))
  GROUP BY window_start, window_end, seller
)
SELECT r.id, r.name, r.window_start
FROM registered r JOIN selling s ON r.id = s.seller AND r.window_start = s.window_start AND r.window_end = s.window_end;
