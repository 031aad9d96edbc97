from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0003_unique_number")]
    operations = [
        migrations.AlterField("customer", "name", models.CharField(max_length=200)),
    ]
