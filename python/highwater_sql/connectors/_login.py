"""The clients ignore an argument that does not fit the others, and would then connect in clear text, or as nobody."""

from __future__ import annotations


def check_ca_file(ca_file: str | None, urls: list[str], secure_scheme: str = "https") -> None:
    if ca_file and not any(url.startswith(f"{secure_scheme}://") for url in urls):
        raise ValueError(f"'arg.ca-file' has no effect without TLS; write the URL with {secure_scheme}://, or leave the argument out")


def check_password(username: str | None, password: str | None) -> None:
    if password and not username:
        raise ValueError("'arg.password' has no effect without a user; add 'arg.username', or leave the argument out")
