from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("shop", "0002_index_total")]
    operations = [
        migrations.AlterUniqueTogether("order", {("customer", "number")}),
    ]
