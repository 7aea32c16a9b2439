BEGIN TRANSACTION;
CREATE TABLE moldau_projection_lineage (
	name VARCHAR(200) NOT NULL,
	version INTEGER NOT NULL,
	revision VARCHAR(32) NOT NULL,
	lineage TEXT NOT NULL,
	PRIMARY KEY (name, version)
);
INSERT INTO "moldau_projection_lineage" VALUES('sheets',1,'da06b8bb3355400dbdb627d36fe0020f','{"sources":{"00000000000000000000000000000000":{"topic":"shop","place":"1@00000000000000000000000000000000~0.e8b7be43771e3df3","began":{"0":1},"applied":{"signed":{"signed":{"0":0}}},"settled":{"0":1},"recent":{"0":[1,"ee57"]},"code":{"table sheets":"2ddc3b706277","table sheets_subjects":"7956f56687ac","table sheets_inexact":"326c55489a3d","initial":"c46ec6f42c9a","evolve":"c209b9483429","state type":"c46ec6f42c9a","columns":"fb789edbc301","choice of streams":"690eba4fcbbc","personal fields":"b9d5d9922a52"}}}}');
CREATE TABLE moldau_projection_versions (
	name VARCHAR(200) NOT NULL,
	version INTEGER NOT NULL,
	tables TEXT NOT NULL,
	topic VARCHAR(40),
	position TEXT,
	PRIMARY KEY (name, version)
);
INSERT INTO "moldau_projection_versions" VALUES('sheets',1,'["sheets", "sheets_subjects", "sheets_inexact"]',NULL,NULL);
CREATE TABLE moldau_projections (
	name VARCHAR(200) NOT NULL,
	topic VARCHAR(40) NOT NULL,
	position VARCHAR(4000) NOT NULL,
	PRIMARY KEY (name)
);
INSERT INTO "moldau_projections" VALUES('sheets','00000000000000000000000000000000','1');
CREATE TABLE sheets (
	stream TEXT NOT NULL,
	version BIGINT NOT NULL,
	state TEXT NOT NULL,
	last TEXT,
	PRIMARY KEY (stream)
);
INSERT INTO "sheets" VALUES('a',1,'{"entries":["Ann"],"last":"Ann"}','Ann');
CREATE TABLE sheets_inexact (
	stream TEXT NOT NULL,
	PRIMARY KEY (stream)
);
CREATE TABLE sheets_subjects (
	stream TEXT NOT NULL,
	subject TEXT NOT NULL,
	PRIMARY KEY (stream, subject)
);
INSERT INTO "sheets_subjects" VALUES('a','ann');
CREATE INDEX ix_sheets_last ON sheets (last);
CREATE INDEX ix_sheets_subjects_subject ON sheets_subjects (subject);
COMMIT;
