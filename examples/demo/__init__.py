"""The end-to-end demo that `intertie demo` runs: real tasks, failures and a verified bill."""
