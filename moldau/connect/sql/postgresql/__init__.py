"""The SQL source and sink reach PostgreSQL directly, or through a pooler such as PgBouncer in any mode.

`sslmode`, `sslrootcert`, `sslcert`, `sslkey` and `sslpassword` work in both forms of the URL. `ssl=true` means
`sslmode=verify-full`, as in the JDBC driver.

`currentSchema`, `targetServerType`, `loadBalanceHosts` and the timeouts are translated. Parameters that only tune the
Java driver, such as `prepareThreshold`, have no effect.

Text in a `SQL_ASCII` database is read as UTF-8. For another encoding, set `client_encoding` in a `postgresql://` URL.
"""
