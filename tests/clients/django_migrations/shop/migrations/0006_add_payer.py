from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0005_widen_total")]
    operations = [
        migrations.AddField(
            "order", "payer", models.ForeignKey("shop.customer", models.PROTECT, null=True, related_name="paid_orders")
        ),
    ]
