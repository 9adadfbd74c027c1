"""Task drivers: the interface (`base`), the process driver, and the client of the supervisor."""
