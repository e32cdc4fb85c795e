"""The migrations. One that the change stream cannot describe leaves an excuse for its column."""

from collections.abc import Callable, Iterator
from random import Random

from migrations_table import SMALL, Column, Table

Migration = Callable[[Table], None]


class NoSuchColumn(Exception):
    """The table has no column to which the migration applies."""


def pick(table: Table, *types: str) -> Column:
    columns = [one for one in table.columns if not one.large and one.type in (types or SMALL)]
    if not columns:
        raise NoSuchColumn
    return table.random.choice(columns)


def alter(table: Table, clause: str) -> None:
    """Debezium shows a migration only with the next change of a row."""
    table.sql(f"alter table {table.name} {clause}")
    table.random.choice([table.insert, table.update])()


def add_column(table: Table) -> None:
    alter(table, table.add(table.new_name(), table.random.choice(list(SMALL))))


def add_with_constant(table: Table) -> None:
    kind = table.random.choice(list(SMALL))
    alter(table, table.add(table.new_name(), kind, table.literal(kind)))


def add_with_function(table: Table) -> None:
    functions = [("timestamptz", "now()"), ("uuid", "gen_random_uuid()"), ("text", "md5('a')")]
    name = table.new_name()
    kind, function = table.random.choice(functions)
    table.excuse(name, "unstated default" if kind == "text" else "computed default", table.keys)
    alter(table, table.add(name, kind, function))


def drop(table: Table, column: Column) -> None:
    table.columns.remove(column)
    alter(table, f"drop {column.name}")


def drop_column(table: Table) -> None:
    drop(table, pick(table))


def drop_and_add(table: Table) -> None:
    column = pick(table)
    drop(table, column)
    alter(table, table.add(column.name, column.type))


def rename_with_hint(table: Table) -> None:
    column = table.random.choice(table.columns)
    old, column.name = column.name, table.new_name()
    table.hints.append(f"{old}:{column.name}")
    if old in table.excuses:
        table.excuses[column.name] = table.excuses.pop(old)
    alter(table, f"rename {old} to {column.name}")


def rename_without_hint(table: Table) -> None:
    column = pick(table)
    old, column.name = column.name, table.new_name()
    hint = table.random.choice([f"{old}:{column.name}", None])
    table.excuse(column.name, f"rename, then {'a hint' if hint else 'an update'}", table.keys, hint)
    alter(table, f"rename {old} to {column.name}")


def widen(table: Table, column: Column, kind: str) -> None:
    column.type = kind
    alter(table, f"alter {column.name} type {kind}")


def widen_integer(table: Table) -> None:
    widen(table, pick(table, "integer"), "bigint")


def widen_precision(table: Table) -> None:
    widen(table, pick(table, "numeric(8,2)"), "numeric(20,2)")


def widen_scale(table: Table) -> None:
    widen(table, pick(table, "numeric(8,2)", "numeric(20,2)"), "numeric(24,4)")


def change_type(table: Table) -> None:
    changes = {
        "text": ("integer", "length({})"),
        "integer": ("text", "{}::text"),
        "bigint": ("integer", "{} % 997"),
        "numeric(8,2)": ("integer", "{}"),
        "numeric(24,4)": ("numeric(8,2)", "{} % 997"),
        "timestamp": ("date", "{}"),
    }
    column = pick(table, *changes)
    name, (kind, using) = column.name, changes[column.type]
    column.type, column.has_default = kind, False
    table.excuse(name, "other type", table.keys)
    alter(table, f"alter {name} drop default, alter {name} type {kind} using {using.format(name)}")


def change_key_default(table: Table) -> None:
    alter(table, f"alter id set default {table.literal('integer')}")


def widen_key(table: Table) -> None:
    if table.wide_key:
        raise NoSuchColumn
    table.wide_key = True
    alter(table, "alter id type bigint")


def store_infinity(table: Table) -> None:
    column, key = pick(table, "date", "timestamp", "timestamptz"), table.some_key()
    table.excuse(column.name, "infinity", {key})
    table.set_cell(key, column.name, table.random.choice(["'infinity'", "'-infinity'"]))


def store_end_of_day(table: Table) -> None:
    table.set_cell(table.some_key(), pick(table, "time").name, "'24:00'")


def deck(random: Random) -> Iterator[Migration]:
    """Every kind comes once before any comes again."""
    kinds: list[Migration] = [add_column, add_with_constant, add_with_function]
    kinds += [drop_column, drop_and_add, rename_with_hint, rename_without_hint]
    kinds += [widen_integer, widen_precision, widen_scale, change_type]
    kinds += [change_key_default, widen_key, store_infinity, store_end_of_day]
    while True:
        yield from random.sample(kinds, len(kinds))


def migrate(table: Table, kinds: Iterator[Migration]) -> None:
    for kind in kinds:
        try:
            kind(table)
        except NoSuchColumn:
            continue
        table.counts[kind.__name__.replace("_", " ")] += 1
        return
