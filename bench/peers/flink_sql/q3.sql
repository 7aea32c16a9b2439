CREATE TABLE results (id BIGINT, name STRING, city STRING, state STRING) WITH ($sink);

INSERT INTO results
SELECT a.id, p.name, p.city, p.state
FROM auctions a JOIN persons p ON a.seller = p.id
WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA');
