"""The fields of ROWs under their declared names. Arrow data has unquoted names in lower case.

The engine also embeds this file, for the processes that run functions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pyarrow as pa


class Row(dict[str, Any]):
    """A dict whose keys are also found by their names in lower case."""

    def _key(self, name: Any) -> Any:
        if super().__contains__(name):
            return name
        return next((key for key in self if str(key).lower() == name), name)

    def __missing__(self, name: str) -> Any:
        if name not in self:
            raise KeyError(name)
        return self[self._key(name)]

    def __contains__(self, name: object) -> bool:
        return super().__contains__(self._key(name))

    def __setitem__(self, name: str, value: Any) -> None:
        super().__setitem__(self._key(name), value)

    def __delitem__(self, name: str) -> None:
        super().__delitem__(self._key(name))

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, dict) and len(self) == len(other) and dict(self) == {self._key(name): value for name, value in other.items()}
        )

    def __ne__(self, other: object) -> bool:
        return not self == other

    def get(self, name: str, default: Any = None, /) -> Any:
        return super().get(self._key(name), default)

    def pop(self, name: str, /, *default: Any) -> Any:
        return super().pop(self._key(name), *default)

    def setdefault(self, name: str, default: Any = None, /) -> Any:
        return super().setdefault(self._key(name), default)

    def update(self, *others: Any, **values: Any) -> None:
        for name, value in dict(*others, **values).items():
            self[name] = value

    def copy(self) -> Row:
        return Row(self)


def unchanged(value: Any) -> Any:
    return value


def speller(of: pa.DataType, declared: dict[str, Any]) -> Callable[[Any], Any]:
    """Returns the function that renames the fields in a value of this type. `declared` has the `name` of each of its `parts`."""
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
    return lambda row: row and Row({spelling: spell(row[name]) for name, spelling, spell in fields})


def spelled(values: list[Any], of: pa.DataType, declared: dict[str, Any]) -> list[Any]:
    """The `values` of a column, with the declared names of their fields."""
    spell = speller(of, declared)
    return values if spell is unchanged else list(map(spell, values))
