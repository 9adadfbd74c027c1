"""The sections of the console. `intertie.console.application` lists them."""
