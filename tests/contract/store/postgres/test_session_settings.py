"""Each connection has the store's settings. PgBouncer would refuse them as startup parameters."""

from serverlib.store.sql.postgres.server import PostgresServer


async def test_migrated_connection_has_the_stores_settings(postgres_url: str) -> None:
    server = PostgresServer(postgres_url)
    server.migrate()
    connection = await server.connect()
    try:
        assert await connection.fetchval("SHOW idle_in_transaction_session_timeout") == "5s"
        assert await connection.fetchval("SHOW jit") == "off"
    finally:
        await connection.close()
