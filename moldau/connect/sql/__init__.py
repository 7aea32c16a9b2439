"""The JdbcSource and JdbcSink connectors, and the database dialects that they share.

SQLAlchemy describes and creates tables. Rows bypass it and take each database's fastest path.
"""

from __future__ import annotations

from moldau.connect.settings import BadSettings
from moldau.core.base.extras import install_command

try:
    import sqlalchemy  # noqa: F401 - all of this package needs it
except ModuleNotFoundError as missing:
    reason = f"the SQL connectors need SQLAlchemy: {install_command('connect')}"
    raise BadSettings({"connector.class": reason}) from missing
