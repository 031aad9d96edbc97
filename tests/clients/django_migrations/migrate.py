"""Migrates the `shop` application with Django: migrate.py PORT MIGRATION

Prints one JSON object for each DDL statement: its text, and the info text of the server's response.
"""

import json
import sys

import django
import pymysql
from django.conf import settings
from django.core.management import call_command
from django.db import connection


def print_ddl(execute, sql, params, many, context):
    result = execute(sql, params, many, context)
    if sql.startswith(("ALTER ", "CREATE ", "DROP ")):
        # PyMySQL has no public counterpart of mysql_info().
        info = connection.connection._result.message or b""
        print(json.dumps({"sql": sql, "info": info.decode(errors="replace")}), flush=True)
    return result


def main(port, migration):
    pymysql.install_as_MySQLdb()
    database = {
        "ENGINE": "django.db.backends.mysql",
        "HOST": "127.0.0.1",
        "PORT": port,
        "NAME": "app",
        "USER": "app",
        "PASSWORD": "app",
    }
    settings.configure(
        DATABASES={"default": database},
        INSTALLED_APPS=["shop"],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    )
    django.setup()
    # Fails if the migrations do not lead to the models.
    call_command("makemigrations", check_changes=True, dry_run=True, interactive=False, verbosity=0)
    with connection.execute_wrapper(print_ddl):
        call_command("migrate", "shop", migration, verbosity=0)


if __name__ == "__main__":
    main(*sys.argv[1:])
