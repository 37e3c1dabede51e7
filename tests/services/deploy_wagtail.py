"""Applies a share of Wagtail's migrations, and then adds rows to each of its tables.

    deploy_wagtail.py NUMBER COUNT

runs deployment NUMBER of COUNT, counted from 1, in the database that libpq's variables name.
"""

import json
import math
import os
import sys
import uuid

import django
from django.conf import settings
from django.db import connection
from django.db.migrations.executor import MigrationExecutor
from django.db.models import AutoField

APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "wagtail",
    "wagtail.contrib.forms",
    "wagtail.contrib.redirects",
    "wagtail.embeds",
    "wagtail.users",
]
ROWS_PER_DEPLOYMENT = 3


def migrate(share):
    """Applies that share of each app's history, and returns the models as of then."""
    executor = MigrationExecutor(connection)
    targets = []
    for leaf in executor.loader.graph.leaf_nodes():
        history = [it for it in executor.loader.graph.forwards_plan(leaf) if it[0] == leaf[0]]
        targets.append(history[math.ceil(len(history) * share) - 1])
    # Django would migrate backwards to a target that another app has already required.
    wanted = {it for target in targets for it in executor.loader.graph.forwards_plan(target)}
    pending = sorted(wanted - executor.loader.applied_migrations.keys())
    plan = [(executor.loader.graph.nodes[it], False) for it in pending]
    return executor.migrate(targets, plan).apps.get_models(include_auto_created=True)


def value(field, number):
    kind = field.get_internal_type()
    if field.is_relation:
        return field.related_model._base_manager.order_by("pk").last().pk
    # Later migrations turn texts into JSON, and read these members of a revision.
    document = {"content_type": 1, "title": str(number)}
    if kind == "TextField":
        return json.dumps(document)
    if field.choices:
        return next(iter(field.choices))[0]
    if kind == "JSONField":
        return document
    if kind == "BooleanField":
        return number % 2 == 0
    if kind == "DateTimeField":
        return "2020-01-02T03:04:05.678901Z"
    if kind == "UUIDField":
        return uuid.UUID(int=number)
    return str(number)


def is_automatic(field):
    return isinstance(field, AutoField) or (field.is_relation and field.remote_field.parent_link)


def add_rows(models, number):
    """Adds a row to each table, after the rows that it refers to."""
    done = set()

    def add(model):
        if model._meta.db_table in done:
            return
        done.add(model._meta.db_table)
        fields = [it for it in model._meta.concrete_fields if not is_automatic(it)]
        # Optional references form cycles. A page's locale is optional only until the next deployment.
        fields = [it for it in fields if not (it.is_relation and it.null) or it.name == "locale"]
        for field in fields:
            if field.is_relation:
                add(field.related_model)
        model._base_manager.create(**{it.attname: value(it, number) for it in fields})

    for model in models:
        add(model)


def main():
    number, count = map(int, sys.argv[1:])
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
    settings.configure(
        INSTALLED_APPS=APPS, DATABASES={"default": database}, STATIC_URL="/static/", USE_I18N=False
    )
    django.setup()
    models = migrate(number / count)
    for row in range(ROWS_PER_DEPLOYMENT):
        add_rows(models, 1000 * number + row)


main()
