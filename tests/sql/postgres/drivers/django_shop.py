"""Uses Django's ORM on the SQL port whose number is the argument, and prints the results as JSON.

It is a program of its own, because a process can configure Django only once.
"""

import json
import sys
from datetime import timedelta
from io import StringIO

import django
from django.conf import settings
from django.core.management import call_command
from django.db import models
from django.db.models.functions import Now, TruncDate

PORT = {"ENGINE": "django.db.backends.postgresql", "NAME": "moldau", "HOST": "127.0.0.1", "PORT": sys.argv[1]}
settings.configure(
    DATABASES={"default": PORT, "postgres": PORT | {"OPTIONS": {"options": "-c moldau.dialect=postgres"}}},
    TIME_ZONE="Pacific/Auckland",
)
django.setup()


class Sale(models.Model):
    sold = models.DateTimeField(primary_key=True)
    price = models.FloatField()

    class Meta:
        app_label = "shop"
        db_table = "sales"


class Product(models.Model):
    name = models.TextField()
    details = models.JSONField()

    class Meta:
        app_label = "shop"
        db_table = "products"


generated = StringIO()
call_command("inspectdb", stdout=generated)
days = Sale.objects.values_list(TruncDate("sold")).annotate(models.Sum("price"))
products = Product.objects.using("postgres")
lookups = {
    "name__contains": "k_l",
    "details__color": "red",
    "details__color__in": ["red", "green"],
    "details__color__istartswith": "R",
    "details__size__cm__gt": 10,
    "details__contains": {"size": {"cm": 30}},
}
results = {
    "models": generated.getvalue(),
    "days": list(days),
    "past": Sale.objects.filter(sold__lt=Now() + timedelta(days=3650)).count(),
    "details": products.get(id=1, details__has_key="size").details,
    "lookups": {name: [product.id for product in products.filter(**{name: value})] for name, value in lookups.items()},
}
print(json.dumps(results, default=str))
