"""The entry point of a query's process."""

from moldau.sql.startup import import_quickly

if __name__ == "__main__":
    import_quickly()  # before anything else imports pyarrow

    from moldau.console.sql.query_child import main

    main()
