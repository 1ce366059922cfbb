"""Compares a SQL table on two Aegis nodes by value. See missing-data.md.

Usage: python3 gap.py GOOD_HOST:PORT BAD_HOST:PORT DATABASE TABLE [--copy]

Exits with 0 only if the tables are equal at the end.

--copy replaces the bad node's rows with the good node's. If that would delete rows that only the
bad node has, it asks first. It checks all rows in a staging table, so a rejected row changes
nothing. If you kill the script, drop its gap_* table.
"""

import json
import sys
import time
import urllib.error
import urllib.request
import uuid
from collections import Counter
from typing import Any

# Lower this if a statement exceeds Aegis's request limit of 10 MB.
ROWS_PER_INSERT = 5000

if len(sys.argv) < 5 or sys.argv[5:] not in ([], ["--copy"]):
    sys.exit(__doc__)
good, bad, database, table = sys.argv[1:5]
# The proxy in `http_proxy` would see the rows, and take 127.0.0.1 for its own host.
urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))


def sql(node: str, statement: str) -> Any:
    """Runs a statement. X-Aegis-Replicated keeps it from reaching the node's peers."""
    time.sleep(0.7)  # Aegis's rate limit
    headers = {
        "X-Aegis-Replicated": "true",
        "X-Forwarded-For": "192.0.2.1",
        "Content-Type": "application/json",
    }
    body = json.dumps({"sql": statement, "database": database}).encode()
    try:
        return json.load(
            urllib.request.urlopen(
                urllib.request.Request(f"http://{node}/api/v1/query", body, headers)
            )
        )["data"]
    except urllib.error.HTTPError as error:
        hint = (
            f"Check that table {table} exists in database {database}"
            if statement.startswith("SELECT") and error.code in (400, 500)
            else "See Aegis's log"
        )
        sys.exit(f"{node} rejected `{statement[:60]}`: {error}\n{hint}.")
    except OSError as error:
        sys.exit(f"{node} did not respond: {error}")


def literal(value: object) -> str:
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    text = json.dumps(value)  # Aegis accepts 5.0e-05, but not 5e-05.
    return text.replace("e", ".0e") if isinstance(value, float) and "." not in text else text


def read(node: str, name: str) -> tuple[list[str], Counter[str]]:
    columns: list[str] = []
    rows: list[str] = []
    while (page := sql(node, f"SELECT * FROM {name} LIMIT 50000 OFFSET {len(rows)}"))["rows"]:
        columns = page["columns"]
        rows += ["(" + ", ".join(map(literal, row)) + ")" for row in page["rows"]]
    return columns, Counter(rows)


(columns, want), (bad_columns, have) = read(good, table), read(bad, table)
if want and have and columns != bad_columns:
    sys.exit(f"The columns differ: {columns} on {good}, {bad_columns} on {bad}.")
for node, extra in (good, want - have), (bad, have - want):
    for row, count in extra.items():
        print(f"{count} more on {node}: {row}")
if "--copy" in sys.argv and want != have:
    if not want:
        sys.exit(
            f"{table} is empty on {good}. If that is correct, run `DELETE FROM {table}` on {bad},"
            " with the header X-Aegis-Replicated: true."
        )
    if deleted := have - want:
        print(
            f"The copy deletes the rows that only {bad} has ({sum(deleted.values())}).",
            "To proceed, enter `delete`:",
            file=sys.stderr,
        )
        if sys.stdin.readline().strip() != "delete":
            sys.exit(f"Not confirmed. {table} is unchanged.")
    staging, rows = f"gap_{uuid.uuid4().hex}", list(want.elements())
    sql(
        bad, f"CREATE TABLE {staging} ({', '.join(f'c{i} TEXT' for i in range(len(columns)))})"
    )  # Aegis ignores the type.
    try:
        for at in range(0, len(rows), ROWS_PER_INSERT):
            sql(bad, f"INSERT INTO {staging} VALUES " + ", ".join(rows[at : at + ROWS_PER_INSERT]))
        if read(bad, staging)[1] != want:
            sys.exit(f"Some values cannot be copied exactly. {table} is unchanged.")
        if read(bad, table)[1] != have:
            sys.exit(f"A client has written to {table} on {bad} meanwhile. Nothing was copied.")
        insert = f"INSERT INTO {table} ({', '.join(columns)}) SELECT * FROM {staging}"
        replace = f"DELETE FROM {table}; {insert}"
        sql(bad, f"BEGIN; {replace}; COMMIT")
        # After a restart of Aegis, a transaction does not see every row, so it can leave old ones.
        # It has shown that the table accepts the new rows, so it is safe to repeat without one.
        if read(bad, table)[1] != want:
            sql(bad, replace)
    finally:
        sql(bad, f"DROP TABLE {staging}")
    have = read(bad, table)[1]
print("equal" if have == want else "different")
sys.exit(0 if have == want else 1)
