-- The Nexmark queries over the topics of events.py. Times are milliseconds since 1970, and prices are cents.

CREATE TABLE persons (id BIGINT, name TEXT, email TEXT, card TEXT, city TEXT, state TEXT, "at" BIGINT, extra TEXT)
WITH (timestamp = 'at', grace = '4 seconds', idle = NULL);
CREATE TABLE auctions (
    id BIGINT, item TEXT, description TEXT, initial_bid BIGINT, reserve BIGINT, "at" BIGINT, expires BIGINT,
    seller BIGINT, category BIGINT, extra TEXT)
WITH (timestamp = 'at', grace = '4 seconds', idle = NULL);
CREATE TABLE bids (auction BIGINT, bidder BIGINT, price BIGINT, channel TEXT, url TEXT, "at" BIGINT, extra TEXT)
WITH (timestamp = 'at', grace = '4 seconds', idle = NULL);
CREATE TABLE labels (id BIGINT PRIMARY KEY, label TEXT);

CREATE FUNCTION count_letter AS 'bench.nexmark.sql_queries:count_letter';

CREATE VIEW dated_bids AS
SELECT *, strftime(moment, '%Y-%m-%d') AS day, strftime(moment, '%H:%M') AS minute, hour(moment) AS hour
FROM (SELECT *, epoch_ms("at") AS moment FROM bids);

CREATE VIEW valid_bids AS
SELECT a.*, auction AS bid_auction, bidder AS bid_bidder, price AS bid_price, channel AS bid_channel, url AS bid_url,
    b."at" AS bid_at, b.extra AS bid_extra
FROM auctions a JOIN bids b ON id = auction AND b."at" BETWEEN a."at" AND expires;

-- q0: every bid
CREATE MATERIALIZED VIEW q0 AS
SELECT auction, bidder, price, "at", extra FROM bids;

-- q1: every bid, in euros
CREATE MATERIALIZED VIEW q1 AS
SELECT auction, bidder, price * 0.908 AS price, "at", extra FROM bids;

-- q2: the bids on a few auctions
CREATE MATERIALIZED VIEW q2 AS
SELECT auction, price FROM bids WHERE auction % 123 = 0;

-- q3: who sells in category 10, in three states?
CREATE MATERIALIZED VIEW q3 AS
SELECT a.id, name, city, state FROM auctions a JOIN persons p ON a.seller = p.id
WHERE category = 10 AND state IN ('OR', 'ID', 'CA');

-- q4: the average winning price of each category
CREATE MATERIALIZED VIEW q4 AS
SELECT category, avg(price) AS price
FROM (SELECT id, category, max(bid_price) AS price FROM valid_bids GROUP BY ALL) GROUP BY category;

-- q5: the auctions with the most bids in the last ten seconds, every two seconds
CREATE MATERIALIZED VIEW q5 AS
SELECT auction, window_start, window_end, count(*) AS n
FROM hop(bids, "at", INTERVAL '2 seconds', INTERVAL '10 seconds') GROUP BY auction, window_start, window_end
QUALIFY rank() OVER (PARTITION BY window_start ORDER BY n DESC) = 1;

-- q6: the average winning price of each seller's last ten auctions
CREATE MATERIALIZED VIEW q6 AS
WITH recent AS (
    SELECT seller, max(bid_price) AS price FROM valid_bids GROUP BY id, seller, expires
    QUALIFY row_number() OVER (PARTITION BY seller ORDER BY expires DESC, id DESC) <= 10)
SELECT seller, avg(price) AS price FROM recent GROUP BY seller;

-- q7: the highest bids of every ten seconds
CREATE MATERIALIZED VIEW q7 AS
SELECT auction, bidder, price, "at", extra FROM tumble(bids, "at", INTERVAL '10 seconds')
QUALIFY rank() OVER (PARTITION BY window_start ORDER BY price DESC) = 1;

-- q8: who opened an auction in the ten seconds in which they registered?
CREATE MATERIALIZED VIEW q8 AS
SELECT id, name, p.window_start
FROM (SELECT id, name, window_start FROM tumble(persons, "at", INTERVAL '10 seconds') GROUP BY ALL) p
JOIN (SELECT seller, window_start FROM tumble(auctions, "at", INTERVAL '10 seconds') GROUP BY ALL) a
    ON id = seller AND p.window_start = a.window_start;

-- q9: each auction with its winning bid: the highest, and of those the earliest
CREATE MATERIALIZED VIEW q9 AS
SELECT * FROM valid_bids QUALIFY row_number() OVER (PARTITION BY id ORDER BY bid_price DESC, bid_at) = 1;

-- q10: every bid with its day and minute, by which a sink can divide its files
CREATE MATERIALIZED VIEW q10 AS
SELECT auction, bidder, price, "at", extra, day, minute FROM dated_bids;

-- q11: the number of bids in each session of a bidder
CREATE MATERIALIZED VIEW q11 AS
SELECT bidder, window_start, window_end, count(*) AS n FROM session(bids, "at", INTERVAL '10 seconds') GROUP BY ALL;

-- q12: the number of bids of each bidder in ten seconds of processing time
CREATE MATERIALIZED VIEW q12 AS
SELECT bidder, epoch_ms(window_start) AS window_start, epoch_ms(window_end) AS window_end, count(*) AS n
FROM tumble(bids, proctime(), INTERVAL '10 seconds') GROUP BY bidder, window_start, window_end;

-- q13: every bid with a row of a side input
CREATE MATERIALIZED VIEW q13 AS
SELECT auction, bidder, price, "at", label FROM bids JOIN labels ON auction % 10000 = id;

-- q14: large bids in euros, with their time of day and the result of a Python function
CREATE MATERIALIZED VIEW q14 AS
SELECT auction, bidder, price * 0.908 AS price, "at", extra, count_letter(extra, 'c') AS letters,
    CASE WHEN hour BETWEEN 8 AND 18 THEN 'day' WHEN hour <= 6 OR hour >= 20 THEN 'night' ELSE 'other' END AS period
FROM dated_bids WHERE price * 0.908 > 1000000 AND price * 0.908 < 50000000;

-- q15: statistics for each day
CREATE MATERIALIZED VIEW q15 AS
SELECT day,
    count(*) AS all_bids,
    count(*) FILTER (price < 10000) AS low_bids,
    count(*) FILTER (price BETWEEN 10000 AND 999999) AS middle_bids,
    count(*) FILTER (price >= 1000000) AS high_bids,
    count(DISTINCT bidder) AS all_bidders,
    count(DISTINCT bidder) FILTER (price < 10000) AS low_bidders,
    count(DISTINCT bidder) FILTER (price BETWEEN 10000 AND 999999) AS middle_bidders,
    count(DISTINCT bidder) FILTER (price >= 1000000) AS high_bidders,
    count(DISTINCT auction) AS all_auctions,
    count(DISTINCT auction) FILTER (price < 10000) AS low_auctions,
    count(DISTINCT auction) FILTER (price BETWEEN 10000 AND 999999) AS middle_auctions,
    count(DISTINCT auction) FILTER (price >= 1000000) AS high_auctions
FROM dated_bids GROUP BY day;

-- q16: statistics for each channel and day
CREATE MATERIALIZED VIEW q16 AS
SELECT channel, day, max(minute) AS minute,
    count(*) AS all_bids,
    count(*) FILTER (price < 10000) AS low_bids,
    count(*) FILTER (price BETWEEN 10000 AND 999999) AS middle_bids,
    count(*) FILTER (price >= 1000000) AS high_bids,
    count(DISTINCT bidder) AS all_bidders,
    count(DISTINCT bidder) FILTER (price < 10000) AS low_bidders,
    count(DISTINCT bidder) FILTER (price BETWEEN 10000 AND 999999) AS middle_bidders,
    count(DISTINCT bidder) FILTER (price >= 1000000) AS high_bidders,
    count(DISTINCT auction) AS all_auctions,
    count(DISTINCT auction) FILTER (price < 10000) AS low_auctions,
    count(DISTINCT auction) FILTER (price BETWEEN 10000 AND 999999) AS middle_auctions,
    count(DISTINCT auction) FILTER (price >= 1000000) AS high_auctions
FROM dated_bids GROUP BY channel, day;

-- q17: the bids and prices of each auction and day
CREATE MATERIALIZED VIEW q17 AS
SELECT auction, day, min(price) AS lowest, max(price) AS highest, avg(price) AS average, sum(price) AS total,
    count(*) AS all_bids,
    count(*) FILTER (price < 10000) AS low_bids,
    count(*) FILTER (price BETWEEN 10000 AND 999999) AS middle_bids,
    count(*) FILTER (price >= 1000000) AS high_bids
FROM dated_bids GROUP BY auction, day;

-- q18: the last bid of each bidder on each auction
CREATE MATERIALIZED VIEW q18 AS
SELECT * FROM bids QUALIFY row_number() OVER (PARTITION BY bidder, auction ORDER BY "at" DESC) = 1;

-- q19: the ten highest bids on each auction
CREATE MATERIALIZED VIEW q19 AS
SELECT * FROM bids QUALIFY row_number() OVER (PARTITION BY auction ORDER BY price DESC, "at") <= 10;

-- q20: every bid in category 10, with its auction
CREATE MATERIALIZED VIEW q20 AS
SELECT b.*, id AS auction_id, item AS auction_item, description AS auction_description,
    initial_bid AS auction_initial_bid, reserve AS auction_reserve, a."at" AS auction_at, expires AS auction_expires,
    seller AS auction_seller, category AS auction_category, a.extra AS auction_extra
FROM bids b JOIN auctions a ON auction = id WHERE category = 10;

-- q21: the bids whose channel has an id, by its name or in the URL
CREATE MATERIALIZED VIEW q21 AS
SELECT auction, bidder, price, channel,
    CASE lower(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1' WHEN 'facebook' THEN '2' WHEN 'baidu' THEN '3'
        ELSE regexp_extract(url, '[?&]channel_id=([^&]*)', 1) END AS channel_id
FROM bids WHERE channel_id <> '';

-- q22: every bid with the three directories of its URL
CREATE MATERIALIZED VIEW q22 AS
SELECT auction, bidder, price, channel, parts[4] AS dir1, parts[5] AS dir2, parts[6] AS dir3
FROM (SELECT *, string_split(url, '/') AS parts FROM bids);
