PRAGMA journal_mode = WAL;
CREATE TABLE accounts (name TEXT PRIMARY KEY, balance INTEGER NOT NULL);
INSERT INTO accounts VALUES ('alice', 100), ('bob', 100);
