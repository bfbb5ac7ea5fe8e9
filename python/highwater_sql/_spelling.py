"""The fields of ROWs under their declared names. Arrow data has unquoted names in lower case.

The engine also embeds this file, for the processes that run functions.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import deepcopy
from typing import Any

import pyarrow as pa


class Row(dict[str, Any]):
    """A dict whose keys are also found by their declared spelling.

    The keys themselves are in lower case, because programs rely on that in `**row`, `row.items()` and `json.dumps(row)`.
    """

    __slots__ = ("_keys",)

    def __init__(self, values: Any = (), keys: Mapping[str, str] | None = None) -> None:
        """`keys` has the key for each declared name."""
        super().__init__(values)
        self._keys = keys or {}

    def declared(self) -> dict[str, Any]:
        """A plain dict with the declared names as its keys, also in nested rows."""
        names = {key: name for name, key in self._keys.items()}
        return {names.get(key, key): with_declared_names(value) for key, value in self.items()}

    def _key(self, name: Any) -> Any:
        return name if super().__contains__(name) else self._keys.get(name, name)

    def __missing__(self, name: str) -> Any:
        if name not in self:
            raise KeyError(name)
        return self[self._key(name)]

    def __contains__(self, name: object) -> bool:
        return super().__contains__(self._key(name))

    def __delitem__(self, name: str) -> None:
        super().__delitem__(self._key(name))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, dict):
            return NotImplemented
        return len(self) == len(other) and dict(self) == {self._key(name): value for name, value in other.items()}

    def __ne__(self, other: object) -> bool:
        return not self == other

    def get(self, name: str, default: Any = None, /) -> Any:
        return super().get(self._key(name), default)

    def pop(self, name: str, /, *default: Any) -> Any:
        return super().pop(self._key(name), *default)

    def setdefault(self, name: str, default: Any = None, /) -> Any:
        return super().setdefault(self._key(name), default)

    def copy(self) -> Row:
        return Row(self, self._keys)

    __copy__ = copy

    def __deepcopy__(self, memo: dict[int, Any]) -> Row:
        return Row(deepcopy(dict(self), memo), self._keys)

    def __reduce__(self) -> tuple[Any, ...]:
        # whoever loads the pickle may not have this class
        return dict, (dict(self),)


def with_declared_names(value: Any) -> Any:
    if isinstance(value, Row):
        return value.declared()
    if isinstance(value, dict):
        return {key: with_declared_names(item) for key, item in value.items()}
    return list(map(with_declared_names, value)) if isinstance(value, list) else value


def unchanged(value: Any) -> Any:
    return value


def speller(of: pa.DataType, declared: dict[str, Any]) -> Callable[[Any], Any]:
    """Returns the function that makes a `Row` of each ROW with capitals in a value. `declared` has the `name` of each of its `parts`."""
    parts = declared["parts"]
    if not parts:
        return unchanged
    if pa.types.is_map(of):
        item = speller(of.item_type, parts[1])
        return item if item is unchanged else lambda values: values and {key: item(value) for key, value in values.items()}
    if not pa.types.is_struct(of):
        item = speller(of.value_type, parts[0])
        return item if item is unchanged else lambda values: values and list(map(item, values))
    fields = [(field.name, part["name"], speller(field.type, part)) for field, part in zip(of, parts)]
    if all(name == spelling and spell is unchanged for name, spelling, spell in fields):
        return unchanged
    keys = {spelling: name for name, spelling, _ in fields}
    return lambda row: row and Row({name: spell(row[name]) for name, _, spell in fields}, keys)


def as_rows(values: list[Any], of: pa.DataType, declared: dict[str, Any]) -> list[Any]:
    """The `values` of a column, whose fields are also found by their declared names."""
    spell = speller(of, declared)
    return values if spell is unchanged else list(map(spell, values))


def spelled(values: list[Any], of: pa.DataType, declared: dict[str, Any]) -> list[Any]:
    """The `values` of a column, with the declared names of their fields as the keys of plain dicts."""
    rows = as_rows(values, of, declared)
    return values if rows is values else list(map(with_declared_names, rows))
