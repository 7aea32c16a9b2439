-- The view of a store with two events, as release 0.2 wrote it.
BEGIN TRANSACTION;
CREATE TABLE balances (
	account VARCHAR(50) NOT NULL,
	balance INTEGER NOT NULL,
	PRIMARY KEY (account)
);
INSERT INTO "balances" VALUES('a',5);
CREATE TABLE moldau_projections (
	name VARCHAR(200) NOT NULL,
	topic VARCHAR(40) NOT NULL,
	position VARCHAR(4000) NOT NULL,
	PRIMARY KEY (name)
);
INSERT INTO "moldau_projections" VALUES('balances','abababababababababababababababab','2');
COMMIT;
