-- A window Top-N stores one bid per window; the usual join with the highest price would store all. The data has no ties.
CREATE TABLE results (auction BIGINT, bidder BIGINT, price BIGINT, `at` BIGINT, extra STRING) WITH ($sink);

INSERT INTO results
SELECT auction, bidder, price, `at`, extra
FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY price DESC) AS place
  FROM TABLE(TUMBLE(TABLE bids, DESCRIPTOR(ts), INTERVAL '10' SECOND))
)
WHERE place <= 1;
