"""Turns the keyword parameters of the cases into options of the command line, and back."""

import argparse
import shlex
from typing import Any

from .case import CASES, Case
from .processes import Failure


def flag(name: str) -> str:
    return "--" + name.replace("_", "-")


def all_names() -> list[str]:
    return sorted({name for case in CASES.values() for name in case.defaults})


def add_options(parser: argparse.ArgumentParser) -> None:
    for name in all_names():
        defaults = [case.defaults[name] for case in CASES.values() if name in case.defaults]
        if isinstance(defaults[0], bool):
            parser.add_argument(flag(name), action="store_const", const=["true"], help=argparse.SUPPRESS)
        else:
            several = any(isinstance(default, tuple) for default in defaults)
            parser.add_argument(flag(name), nargs="+" if several else 1, help=argparse.SUPPRESS)


def is_choice(default: object) -> bool:
    return isinstance(default, tuple) and isinstance(default[0], str)


def convert(texts: list[str], default: Any) -> Any:
    """Returns the value of an option, with the type of its default. Only a default of 0 allows a 0."""
    if is_choice(default) and not set(texts) <= set(default):
        raise ValueError(f"choose among {' '.join(default)}")
    if isinstance(default, tuple):
        return tuple(convert([text], default[0]) for text in texts)
    if len(texts) > 1:
        raise ValueError("give one value")
    value = type(default)(texts[0])
    if isinstance(value, int | float) and not (value > 0 or value == default == 0):
        raise ValueError("give a positive number")
    return value


def options_of(case: Case, args: argparse.Namespace) -> dict[str, Any]:
    options = case.defaults
    if args.smoke:
        options |= ({"rounds": 1} if "rounds" in options else {}) | case.smoke
    for name, default in case.defaults.items():
        if texts := getattr(args, name):
            try:
                options[name] = convert(texts, default)
            except ValueError as error:
                raise Failure(f"{case.name} does not take {flag(name)} {' '.join(texts)}: {error}") from None
    return options


def command_line(case: Case, options: dict[str, Any], with_choices: bool = False) -> str:
    """Returns the words that repeat a run. They name every size, also one that is the default."""
    words = [case.name]
    for name, value in options.items():
        is_plain = value == case.defaults[name] and (not value or is_choice(value))
        if isinstance(value, bool):
            words += [flag(name)] if value or with_choices else []
        elif with_choices or not is_plain:
            words += [flag(name), *map(str, value if isinstance(value, tuple) else [value])]
    return shlex.join(words)
