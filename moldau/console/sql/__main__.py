"""The entry point of the child process that runs one SQL query."""

from moldau.sql.startup import import_quickly

if __name__ == "__main__":
    import_quickly()  # must run before anything else imports pyarrow

    from moldau.console.sql.query_child import main

    main()
