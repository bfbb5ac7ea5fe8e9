"""What sources and sinks share: their entry point, its arguments, and an event loop for async code."""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import re
import threading
from collections.abc import Awaitable, Callable
from difflib import get_close_matches
from functools import partial
from typing import Any

import pyarrow as pa

from .function import is_async
from .link import BAD_ROW, INVALID, UNAVAILABLE, Failure, described
from .logs import add_secret, redacted
from .outages import is_temporary
from .project import load_advice, module_of

READY_PACKAGE = "highwater_sql.connectors."

PARSERS: dict[str, Callable[[str], Any]] = {
    "int": int,
    "float": float,
    "bool": lambda text: {"true": True, "false": False}[text.lower()],
    "list": lambda text: json.loads(text) if text.lstrip().startswith("[") else [part.strip() for part in text.split(",")],
    "dict": json.loads,
}


def type_name_of(parameter: inspect.Parameter) -> str:
    """The outermost type in the hint, which may be a string, or else the type of the default."""
    hint = type(parameter.default) if parameter.annotation is parameter.empty else parameter.annotation
    names = re.findall(r"\w+", hint if isinstance(hint, str) else inspect.formatannotation(hint))
    return next((name.lower() for name in names if name not in ("Optional", "None")), "str")


class TableCode:
    """A function, or a class with the method `main`. Subclasses have a method for each request."""

    main: str

    def __init__(self, declared: dict[str, Any], columns: pa.Schema, source: bytes) -> None:
        self.declared = declared
        self.columns = columns
        self.name: str = declared["entry"]
        for option in declared["arguments"]:
            add_secret(option["secret"])
        self.entry = self.find_entry(source)
        self.is_class = inspect.isclass(self.entry)
        body = getattr(self.entry, self.main, None) if self.is_class else self.entry
        if not callable(body):
            raise self.invalid(f"it is neither a function nor a class with a method {self.main}", "define it as one of them")
        self.is_async = is_async(body)
        self.parameters = [name for name in inspect.signature(body).parameters if name != "self"]
        self.arguments = self.bind([] if self.is_class else self.supplied_parameters())
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def supplied_parameters(self) -> list[str]:
        """The parameters of the main function that get their values from the engine."""
        raise NotImplementedError

    def schedule(self, request: dict[str, Any], answer: Callable[[], None]) -> None:
        """Calls `answer` on the thread for such requests."""
        answer()

    def find_entry(self, source: bytes) -> Any:
        file = self.declared["code"]["file"]
        try:
            module = module_of(self.declared["code"], source)
        except (Exception, SystemExit) as error:
            if is_temporary(error):
                raise self.failure_of(error) from None
            extra = file.removeprefix(READY_PACKAGE).replace("_", "-")
            advice = f"pip install 'highwater-sql[{extra}]'" if file.startswith(READY_PACKAGE) else load_advice(error)
            raise self.invalid(described(error), advice) from None
        if not hasattr(module, self.name):
            raise self.invalid(f"{file} has no '{self.name}'", f"define it with `def {self.name}(…)`, or as a class")
        return getattr(module, self.name)

    def bind(self, supplied: list[str]) -> dict[str, Any]:
        """The keyword arguments from the options `arg.*`. The option `arg.header.Accept` is an item of the dict `header`."""
        every = inspect.signature(self.entry).parameters.values()
        named = {
            each.name: each for each in every if each.kind not in (each.VAR_KEYWORD, each.VAR_POSITIONAL) and each.name not in supplied
        }
        arguments: dict[str, Any] = {}
        for option in self.declared["arguments"]:
            name, _, key = option["name"].partition(".")
            name = name.replace("-", "_")
            if name not in named and all(each.kind != each.VAR_KEYWORD for each in every):
                near = get_close_matches(name, named, 1)
                advice = f"did you mean 'arg.{near[0]}'?" if near else f"it takes {', '.join(named) or 'none'}"
                raise self.invalid(f"it has no argument '{name}'", advice)
            kind = type_name_of(named[name]) if name in named and not key else "str"
            try:
                value = None if option["text"] is None else PARSERS.get(kind, str)(option["text"])
                arguments[name] = {**(arguments.get(name) or {}), key: value} if key else value
            except (ValueError, KeyError, TypeError):
                raise self.invalid(f"'arg.{option['name']}' is not a valid {kind}", "correct the option, or the type hint") from None
        if missing := [name for name, each in named.items() if each.default is each.empty and name not in arguments]:
            raise self.invalid(f"its argument '{missing[0]}' is missing", f"add 'arg.{missing[0]}' = '…' to WITH")
        return arguments

    def has_method(self, name: str) -> bool:
        return self.is_class and callable(getattr(self.entry, name, None))

    def create(self) -> Any:
        """A new object of the class, or the function with its arguments. Async clients need a running loop when they are created."""

        async def on_loop() -> Any:
            return self.entry(**self.arguments)

        if not self.is_class:
            return partial(self.entry, **self.arguments)
        return self.wait(on_loop()) if self.is_async else self.entry(**self.arguments)

    def main_of(self, created: Any) -> Any:
        return getattr(created, self.main) if self.is_class else created

    def dispose(self, created: Any) -> None:
        try:
            if created is not None and self.has_method("close"):
                self.wait(created.close())
        except Exception as error:
            logging.getLogger(self.name).warning("%s", self.failure_of(error).message)

    def wait(self, result: Any) -> Any:
        """The result of a plain call, or of an async one."""

        async def awaited(awaitable: Awaitable[Any]) -> Any:
            try:
                return await awaitable
            except SystemExit as error:
                # It would end the loop, and nothing would answer any more.
                raise self.failure_of(error) from None

        return asyncio.run_coroutine_threadsafe(awaited(result), self.loop).result() if inspect.isawaitable(result) else result

    def invalid(self, reason: str, advice: str) -> Failure:
        return Failure(INVALID, f"{self.name} cannot be loaded: {reason}", advice)

    def failure_of(self, error: BaseException) -> Failure:
        if isinstance(error, Failure):
            return error
        message = f"{self.name} raised {redacted(described(error))}"
        if is_temporary(error):
            return Failure(UNAVAILABLE, message, "this counts as an outage; is the service out of reach?")
        if self.declared["code"]["file"].startswith(READY_PACKAGE):
            return Failure(INVALID, message, "check the table's options, and the service's settings")
        return Failure(BAD_ROW, message, "catch it in the code, or raise highwater_sql.TemporaryError if it will pass")
