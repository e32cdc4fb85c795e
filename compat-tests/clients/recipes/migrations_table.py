"""A table in PostgreSQL, and random changes of its rows."""

from collections import Counter
from dataclasses import dataclass, field
from random import Random

# Each type's values, made from a number between 10 and 59.
SMALL = {
    "integer": "{}",
    "bigint": "{}000000000",
    "numeric(8,2)": "{}.25",
    "numeric(20,2)": "{}000000000000.75",
    "numeric(24,4)": "{}.0625",
    "text": "'word {}'",
    "boolean": "true",
    "uuid": "'123e4567-e89b-12d3-a456-4266141740{}'",
    "date": "'20{}-02-03'",
    "time": "'18:{}:00.5'",
    "timestamp": "'20{}-02-03 04:05:06.789'",
    "timestamptz": "'20{}-02-03 04:05:06Z'",
}
# PostgreSQL stores these outside the row (TOAST), and does not log them again if unchanged.
LARGE = {
    "text": "repeat('{}', 1500)",
    "bytea": "repeat('{}', 1500)::bytea",
    "jsonb": "jsonb_build_array(repeat('{}', 1500))",
    "text[]": "array['a', repeat('{}', 1500)]",
}


@dataclass
class Column:
    name: str
    type: str
    has_default: bool = False
    large: bool = False


@dataclass
class Excuse:
    """A change whose effect on a column is not in the stream, and the keys that it can affect."""

    cause: str
    keys: set[int]
    hint: str | None = None


@dataclass
class Table:
    database: str
    full_identity: bool
    compacted: bool
    keeps_null: bool
    random: Random
    counts: Counter[str]
    columns: list[Column] = field(default_factory=list)
    keys: set[int] = field(default_factory=set)
    excuses: dict[str, Excuse] = field(default_factory=dict)
    hints: list[str] = field(default_factory=list)
    pending: list[str] = field(default_factory=list)
    history: list[str] = field(default_factory=list)
    names: int = 0
    wide_key: bool = False

    @property
    def name(self) -> str:
        identity = "full" if self.full_identity else "key"
        return f"{identity}_{'compacted' if self.compacted else 'kept'}"

    @property
    def topic(self) -> str:
        return f"{self.database}.public.{self.name}"

    def sql(self, statement: str) -> None:
        self.pending.append(f"{statement};")
        self.history.append(f"{statement};")

    def create(self) -> None:
        self.sql(f"create table {self.name} (id integer primary key)")
        if self.full_identity:
            self.sql(f"alter table {self.name} replica identity full")
        kinds = ["integer", "numeric(8,2)", "text"] * 2
        for kind in [*kinds, "date", "time", "timestamp", "timestamptz"]:
            default = self.literal(kind) if self.random.random() < 0.4 else None
            self.sql(f"alter table {self.name} {self.add(self.new_name(), kind, default)}")
        for kind in LARGE:
            name = self.new_name()
            self.columns.append(Column(name, kind, large=True))
            self.sql(
                f"alter table {self.name} add {name} {kind}, alter {name} set storage external"
            )
        for _ in range(20):
            self.insert()

    def new_name(self) -> str:
        self.names += 1
        return f"c{self.names:03}"

    def add(self, name: str, kind: str, default: str | None = None) -> str:
        """Notes a new column, and returns the clause that adds it."""
        self.columns.append(Column(name, kind, has_default=bool(default)))
        return f"add {name} {kind}" + (f" default {default}" if default else "")

    def literal(self, kind: str, large: bool = False) -> str:
        return (LARGE if large else SMALL)[kind].format(self.random.randrange(10, 60))

    def value(self, column: Column) -> str:
        if self.random.random() < 0.2 and (self.keeps_null or not column.has_default):
            self.counts["NULL in a column with a default"] += column.has_default
            return "null"
        return self.literal(column.type, column.large)

    def some_key(self) -> int:
        return self.random.choice(sorted(self.keys))

    def new_key(self) -> int:
        """The range is small, so the keys of deleted rows come back."""
        first = 2**32 if self.wide_key and self.random.random() < 0.3 else 1
        unused = set(range(first, first + len(self.keys) + 10)) - self.keys
        key = self.random.choice(sorted(unused))
        self.keys.add(key)
        return key

    def excuse(self, column: str, cause: str, keys: set[int], hint: str | None = None) -> None:
        self.excuses.setdefault(column, Excuse(cause, set(), hint)).keys.update(keys)

    def insert(self) -> None:
        values = ", ".join(map(self.value, self.columns))
        self.sql(f"insert into {self.name} values ({self.new_key()}, {values})")

    def set_cell(self, key: int, column: str, value: str) -> None:
        self.sql(f"update {self.name} set {column} = {value} where id = {key}")

    def update(self) -> None:
        column = self.random.choice(self.columns)
        self.set_cell(self.some_key(), column.name, self.value(column))

    def delete(self) -> None:
        key = self.some_key()
        self.keys.remove(key)
        self.sql(f"delete from {self.name} where id = {key}")

    def update_key(self) -> None:
        old, new = self.some_key(), self.new_key()
        self.keys.remove(old)
        self.set_cell(old, "id", str(new))
        for excuse in self.excuses.values():
            if excuse.cause == "infinity" and old in excuse.keys:
                excuse.keys.add(new)
        for column in self.columns:
            if column.large and not self.full_identity:
                self.excuse(column.name, "large value under a new key", {new})

    def truncate(self) -> None:
        self.sql(f"truncate {self.name}")
        self.keys.clear()
        for _ in range(12):
            self.insert()

    def change_rows(self) -> None:
        changes = [self.insert, self.update, self.delete, self.update_key, self.truncate]
        weights = [25, 50, 18, 5, 0 if self.compacted else 3]
        together = self.random.random() < 0.5
        if together:
            self.sql("begin")
        for chosen in self.random.choices(changes, weights, k=5):
            change = chosen if len(self.keys) > 1 else self.insert
            self.counts[change.__name__.replace("_", " ")] += 1
            change()
        if together:
            self.sql("commit")
