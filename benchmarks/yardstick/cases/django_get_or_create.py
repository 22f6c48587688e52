"""Django: with a unique column, two concurrent calls of ``get_or_create`` create one row."""

import django_site
from django.db import models
from django_site import request
from stacks import on_postgres

import splitbrain as sb

django_site.configure()


class Customer(models.Model):
    email = models.EmailField(unique=True)

    class Meta:
        app_label = "shop"


@on_postgres(setup=__file__)
def test_both_requests_get_the_same_customer(sweep: sb.Sweep) -> None:
    django_site.connect(sweep.url("db"))

    @request
    def sign_up() -> int:
        customer, _ = Customer.objects.get_or_create(email="ada@example.com")
        return customer.pk

    requests = sweep.race(sign_up, sign_up)

    @sweep.eventually
    def one_customer_exists() -> None:
        stored = list(Customer.objects.values_list("pk", flat=True))
        assert len(stored) <= 1
        assert all(stored == [outcome.value] for outcome in requests if outcome.ok)


if __name__ == "__main__":
    django_site.create_tables(Customer)
