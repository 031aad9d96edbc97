from django.db import models


class Customer(models.Model):
    name = models.CharField(max_length=200)


class Order(models.Model):
    customer = models.ForeignKey(Customer, models.PROTECT)
    payer = models.ForeignKey(Customer, models.PROTECT, related_name="paid_orders")
    number = models.IntegerField()
    total = models.BigIntegerField()

    class Meta:
        indexes = [models.Index(fields=["total"], name="order_total")]
        unique_together = [("customer", "number")]
