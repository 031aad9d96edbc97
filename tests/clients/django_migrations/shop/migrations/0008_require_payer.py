from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0007_fill_payer")]
    operations = [
        migrations.AlterField(
            "order", "payer", models.ForeignKey("shop.customer", models.PROTECT, related_name="paid_orders")
        ),
    ]
