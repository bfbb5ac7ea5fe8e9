"""Runs the functions of a definition for Highwater. ../process.rs has the protocol, and sends these modules to the interpreter."""
