"""Keeps a script that catches up from changing its SQLite databases.

Insertions, updates and deletions are left out. An empty table may be one that the script fills, reads and clears in each
epoch, so a temporary table takes its place. Other connections see none of this, and are not locked out.
"""

from __future__ import annotations

import contextlib
import itertools
import sys
from typing import Any, Callable

_numbers = itertools.count()


class DatabaseGuard:
    """Guards one connection, from start to end. protects returns whether others may see a change to a file."""

    def __init__(self, connection: Any, protects: Callable[[str], bool]) -> None:
        self._sqlite = sys.modules["sqlite3"]
        self._connection = connection
        self._protects = protects
        self._is_active = False
        self._databases: set[str] = set()  # those in protected files
        self._tables: set[str] = set()  # that these had at the start
        self._undeletable: set[str] = set()
        self._undo: list[str] = []

    def start(self) -> None:
        """Has no effect on a connection that is closed, or belongs to another thread."""
        with contextlib.suppress(self._sqlite.ProgrammingError):
            self._connection.commit()  # a rollback would remove the guards
            self._databases = {name for _, name, file in self._query("PRAGMA database_list") if self._protects(file)}
            for database in self._databases:
                for table, schema in self._query(
                    f"SELECT name, sql FROM {_quoted(database)}.sqlite_master WHERE type = 'table'"
                ):
                    self._guard_table(database, table, schema)

            self._is_active = True
            self._connection.set_authorizer(self._authorize)

    def end(self) -> None:
        """Lets the script change the database again."""
        self._is_active = False
        with contextlib.suppress(self._sqlite.ProgrammingError):
            self._connection.set_authorizer(self._authorize)  # this makes SQLite prepare its statements again
            for statement in self._undo:
                self._query(statement)
            self._connection.commit()

    def _guard_table(self, database: str, table: str, schema: str) -> None:
        self._tables.add(table)
        real = f"{_quoted(database)}.{_quoted(table)}"
        unique = f"ringrun_{next(_numbers)}"
        try:
            self._query(f"CREATE TEMP TRIGGER {unique} BEFORE DELETE ON {real} BEGIN SELECT RAISE(IGNORE); END")
        except self._sqlite.OperationalError:  # a virtual table can have no trigger
            self._undeletable.add(table)
            return
        self._undo.append(f"DROP TRIGGER IF EXISTS {unique}")

        if database == "main" and not self._query(f"SELECT 1 FROM {real} LIMIT 1"):
            self._query(schema.replace("CREATE TABLE", "CREATE TEMP TABLE", 1))

            # DROP TABLE would fail while the script has a cursor with unread rows.
            self._undo.append(f"ALTER TABLE temp.{_quoted(table)} RENAME TO {unique}")

    def _query(self, statement: str) -> list[Any]:
        cursor = self._connection.cursor()
        cursor.row_factory = lambda _, row: [each.decode() if isinstance(each, bytes) else each for each in row]
        return list(cursor.execute(statement))

    def _authorize(self, action: int, table: str | None, _: object, database: str | None, __: object) -> Any:
        sqlite = self._sqlite
        if not self._is_active or str(table).startswith("sqlite_"):
            return sqlite.SQLITE_OK

        if action in (sqlite.SQLITE_CREATE_TABLE, sqlite.SQLITE_DROP_TABLE, sqlite.SQLITE_DROP_TEMP_TABLE):
            return sqlite.SQLITE_IGNORE if table in self._tables else sqlite.SQLITE_OK
        if database in self._databases and action in (sqlite.SQLITE_INSERT, sqlite.SQLITE_UPDATE):
            return sqlite.SQLITE_IGNORE
        return sqlite.SQLITE_DENY if action == sqlite.SQLITE_DELETE and table in self._undeletable else sqlite.SQLITE_OK


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
