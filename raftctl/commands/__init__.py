"""The subcommands, one module for each subject; each is imported only when it is used."""
