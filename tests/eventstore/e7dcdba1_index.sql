-- The index of a store with two events, as release 0.2 wrote it.
BEGIN TRANSACTION;
CREATE TABLE about (name TEXT PRIMARY KEY, value TEXT);
INSERT INTO "about" VALUES('identity','abababababababababababababababab');
INSERT INTO "about" VALUES('format','2');
CREATE TABLE events (
    stream TEXT, version INTEGER, partition INTEGER, offset INTEGER, time_ms INTEGER, type TEXT, id TEXT, data BLOB,
    PRIMARY KEY (stream, version)
);
INSERT INTO "events" VALUES('a',1,0,0,1000,'account-opened','one',X'7B2274797065223A226163636F756E742D6F70656E6564222C226F776E6572223A22416E6E227D');
INSERT INTO "events" VALUES('a',2,0,1,1000,'deposited','one',X'7B2274797065223A226465706F7369746564222C22616D6F756E74223A357D');
CREATE TABLE joined (stream TEXT PRIMARY KEY, version INTEGER, data BLOB);
CREATE TABLE positions (partition INTEGER PRIMARY KEY, next_offset INTEGER, start_offset INTEGER);
INSERT INTO "positions" VALUES(0,2,0);
COMMIT;
